{{- if include "annulet.founds" . }}
{{- $name := include "annulet.name" . -}}
# Pods with empty volumes found a cluster only while this Job runs. It is not a hook: with --wait,
# Helm runs a post-install hook only once the pods are ready, which needs the founding. It has no
# TTL, because a tool that corrects drift would create it again. The first upgrade deletes it.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-found
  labels:
    {{- include "annulet.foundLabels" . | nindent 4 }}
spec:
  # A Job that cannot start must not linger until the volumes of a running cluster are lost.
  activeDeadlineSeconds: 3600
  template:
    metadata:
      labels:
        {{- include "annulet.foundLabels" . | nindent 8 }}
      {{- with .Values.podAnnotations }}
      annotations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      restartPolicy: Never
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        seccompProfile:
          type: RuntimeDefault
      {{- range $key := list "imagePullSecrets" "nodeSelector" "tolerations" }}
      {{- with index $.Values $key }}
      {{ $key }}:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- end }}
      containers:
        - name: found
          image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args: [cluster, found]
          env:
            - name: ANNULET_SEEDS
              value: {{ include "annulet.peers" . | quote }}
            - name: ANNULET_CA
              value: /etc/annulet/ca.crt
            - name: ANNULET_CERT
              value: /etc/annulet/tls.crt
            - name: ANNULET_KEY
              value: /etc/annulet/tls.key
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          resources:
            requests:
              cpu: 50m
              memory: 64Mi
            limits:
              memory: 256Mi
          volumeMounts:
            - name: tls
              mountPath: /etc/annulet
              readOnly: true
      volumes:
        - name: tls
          secret:
            secretName: {{ .Values.tlsSecret | default (printf "%s-tls" $name) }}
            # 0440
            defaultMode: 288
{{- end }}
