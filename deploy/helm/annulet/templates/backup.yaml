{{- /* The defaults are for `helm upgrade --reuse-values` from a chart without these values. */}}
{{- $backup := .Values.backup | default dict }}
{{- if $backup.enabled }}
{{- $name := include "annulet.name" . }}
{{- $root := trimSuffix "/" $backup.destination }}
{{- $shards := $backup.shards | default 1 | int }}
{{- $tag := .Values.image.tag | default .Chart.AppVersion | toString }}
{{- range $task := ternary (list "backup" "prune") (list "backup") (not (empty $backup.keep)) }}
{{- $isBackup := eq $task "backup" }}
---
apiVersion: batch/v1
kind: CronJob
metadata:
  {{- /* A pod's host name adds the time and its index, and must fit into 63 characters. */}}
  name: {{ $name | trunc 42 | trimSuffix "-" }}-{{ $task }}
  labels:
    {{- include "annulet.backupLabels" $ | nindent 4 }}
spec:
  {{- if $isBackup }}
  schedule: {{ $backup.schedule | default "0 2 * * *" | quote }}
  {{- else }}
  schedule: {{ $backup.pruneSchedule | default "0 14 * * *" | quote }}
  {{- end }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      # A run that hangs must not hold up the next one.
      activeDeadlineSeconds: {{ $backup.deadlineSeconds | default 82800 | int }}
      {{- if $isBackup }}
      completionMode: Indexed
      completions: {{ $shards }}
      parallelism: {{ $shards }}
      # This counts the failures of all shards together. A retry resumes.
      backoffLimit: {{ add 4 (mul 2 $shards) }}
      {{- end }}
      template:
        metadata:
          labels:
            {{- include "annulet.backupLabels" $ | nindent 12 }}
          {{- with $backup.podAnnotations }}
          annotations:
            {{- toYaml . | nindent 12 }}
          {{- end }}
        spec:
          restartPolicy: Never
          {{- with $backup.serviceAccountName }}
          serviceAccountName: {{ . }}
          {{- end }}
          automountServiceAccountToken: false
          enableServiceLinks: false
          securityContext:
            runAsNonRoot: true
            runAsUser: 65532
            runAsGroup: 65532
            fsGroup: 65532
            seccompProfile:
              type: RuntimeDefault
          {{- with $.Values.imagePullSecrets }}
          imagePullSecrets:
            {{- toYaml . | nindent 12 }}
          {{- end }}
          {{- range $key := list "nodeSelector" "tolerations" }}
          {{- with index $backup $key }}
          {{ $key }}:
            {{- toYaml . | nindent 12 }}
          {{- end }}
          {{- end }}
          containers:
            - name: {{ $task }}
              image: "{{ $.Values.image.repository }}:{{ $tag }}"
              imagePullPolicy: {{ $.Values.image.pullPolicy }}
              args:
                - backup
                {{- if $isBackup }}
                # Unlike the date, the Job's name is the same for every shard and every retry.
                # With its UID, a later Job of that name does not resume this one's backup.
                - {{ printf "%s/$(JOB_NAME)-$(JOB_UID)" $root | quote }}
                {{- if gt $shards 1 }}
                - --shard=$(JOB_COMPLETION_INDEX)/{{ $shards }}
                # If a late pod started the backup again, the finished pods would not run again,
                # and the Job would succeed with shards missing. The deadline limits the age.
                - --resume
                {{- end }}
                - --verify
                {{- with $backup.fullEvery }}
                - --full-every={{ . }}
                {{- end }}
                {{- range $backup.recipients }}
                - --recipient={{ . }}
                {{- end }}
                {{- range $backup.extraArgs }}
                - {{ quote . }}
                {{- end }}
                {{- else }}
                - prune
                - {{ quote $root }}
                - --keep={{ $backup.keep }}
                - --keep-last={{ dig "keepLast" 7 $backup | int }}
                - --unfinished
                {{- end }}
                {{- if $backup.instanceCredentials }}
                - --s3-instance-credentials
                {{- end }}
              envFrom:
                - secretRef:
                    name: {{ $backup.s3Secret | default (printf "%s-backup-s3" $name) }}
                    optional: {{ $backup.instanceCredentials | default false }}
              env:
                {{- if $backup.s3CaSecret }}
                - name: AWS_CA_BUNDLE
                  value: /etc/annulet/s3/ca.crt
                {{- end }}
                {{- if $isBackup }}
                - name: JOB_NAME
                  valueFrom:
                    fieldRef:
                      fieldPath: metadata.labels['job-name']
                - name: JOB_UID
                  valueFrom:
                    fieldRef:
                      fieldPath: metadata.labels['controller-uid']
                - name: ANNULET_SEEDS
                  valueFrom:
                    configMapKeyRef:
                      name: {{ $name }}
                      key: ANNULET_SERVER_PEERS
                - name: ANNULET_CA
                  value: /etc/annulet/client/ca.crt
                - name: ANNULET_CERT
                  value: /etc/annulet/client/tls.crt
                - name: ANNULET_KEY
                  value: /etc/annulet/client/tls.key
                {{- end }}
              securityContext:
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities:
                  drop: [ALL]
              {{- with $backup.resources }}
              resources:
                {{- toYaml . | nindent 16 }}
              {{- end }}
              {{- $secrets := dict }}
              {{- if $isBackup }}
              {{- $client := $backup.clientSecret | default (printf "%s-backup-client" $name) }}
              {{- $_ := set $secrets "client" $client }}
              {{- end }}
              {{- with $backup.s3CaSecret }}
              {{- $_ := set $secrets "s3" . }}
              {{- end }}
              volumeMounts:
                {{- range $volume, $_ := $secrets }}
                - name: {{ $volume }}
                  mountPath: /etc/annulet/{{ $volume }}
                  readOnly: true
                {{- end }}
          volumes:
            {{- range $volume, $secret := $secrets }}
            - name: {{ $volume }}
              secret:
                secretName: {{ $secret }}
                # 0440
                defaultMode: 288
            {{- end }}
{{- end }}
{{- end }}
