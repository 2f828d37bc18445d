{{/* Kubernetes derives a label from this name, which leaves 52 characters for it. */}}
{{- define "annulet.name" -}}
{{- $name := ternary .Release.Name (printf "%s-annulet" .Release.Name) (contains "annulet" .Release.Name) -}}
{{- $name | trunc 52 | trimSuffix "-" -}}
{{- end -}}

{{/* The DNS name of the headless Service. A pod's name is a label below it. */}}
{{- define "annulet.domain" -}}
{{ include "annulet.name" . }}.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end -}}

{{/* The addresses of the pods. `peers` holds at most 64, and further pods join through those. */}}
{{- define "annulet.peers" -}}
{{- range $number := until (int (min .Values.replicas 64)) -}}
{{ if $number }},{{ end }}{{ include "annulet.name" $ }}-{{ $number }}.{{ include "annulet.domain" $ }}:{{ $.Values.port }}
{{- end -}}
{{- end -}}

{{- define "annulet.selector" -}}
app.kubernetes.io/name: annulet
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end -}}

{{- define "annulet.labels" -}}
{{ include "annulet.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end -}}

{{/* A different name keeps gateways out of the nodes' Service, budget and anti-affinity. */}}
{{- define "annulet.gatewaySelector" -}}
app.kubernetes.io/name: annulet-gateway
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end -}}

{{- define "annulet.gatewayLabels" -}}
{{ include "annulet.gatewaySelector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end -}}

{{/* Backup pods do not count as nodes either. */}}
{{- define "annulet.backupLabels" -}}
app.kubernetes.io/name: annulet-backup
app.kubernetes.io/instance: {{ .Release.Name | quote }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end -}}

{{/* Nor does the pod that founds the cluster. */}}
{{- define "annulet.foundLabels" -}}
app.kubernetes.io/name: annulet-found
app.kubernetes.io/instance: {{ .Release.Name | quote }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end -}}

{{/* One variable per setting. Numbers go through JSON, or large ones would get an exponent. */}}
{{- define "annulet.variables" -}}
{{- range $key, $value := .settings }}
{{- $name := printf "%s_%s" $.prefix (upper $key) }}
{{- if kindIs "map" $value }}
{{- include "annulet.variables" (dict "prefix" $name "settings" $value) }}
{{- else }}
- name: {{ $name }}
  value: {{ ternary $value (toJson $value) (kindIs "string" $value) | quote }}
{{- end }}
{{- end }}
{{- end -}}

{{/*
Not empty if this release founds the cluster. Tools that render the templates take every sync for an
install. They have no connection to Kubernetes, so a lookup returns not even an empty list.
*/}}
{{- define "annulet.founds" -}}
{{- if .Release.IsInstall -}}
{{- if ne (toString .Values.foundAtInstall) "auto" -}}
{{- if .Values.foundAtInstall }}yes{{ end -}}
{{- else if lookup "apps/v1" "StatefulSet" .Release.Namespace "" -}}
yes
{{- end -}}
{{- end -}}
{{- end }}
