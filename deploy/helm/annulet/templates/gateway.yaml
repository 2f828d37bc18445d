{{- /* The defaults are for `helm upgrade --reuse-values` from a chart without these values. */}}
{{- $gateway := .Values.gateway | default dict }}
{{- if $gateway.enabled }}
{{- $name := printf "%s-gateway" (include "annulet.name" .) }}
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels:
    {{- include "annulet.gatewayLabels" . | nindent 4 }}
spec:
  selector:
    {{- include "annulet.gatewaySelector" . | nindent 4 }}
  ports:
    - name: https
      port: 7480
      targetPort: https
    {{- if $gateway.databases }}
    # A service mesh would parse a port named "redis" as plain text.
    - name: tls-redis
      port: 6379
      targetPort: tls-redis
    {{- end }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  labels:
    {{- include "annulet.gatewayLabels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "annulet.gatewaySelector" . | nindent 6 }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
  labels:
    {{- include "annulet.gatewayLabels" . | nindent 4 }}
spec:
  replicas: {{ $gateway.replicas | default 2 }}
  selector:
    matchLabels:
      {{- include "annulet.gatewaySelector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "annulet.gatewayLabels" . | nindent 8 }}
      {{- with $gateway.podAnnotations }}
      annotations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        seccompProfile:
          type: RuntimeDefault
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              {{- include "annulet.gatewaySelector" . | nindent 14 }}
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- range $key := list "nodeSelector" "tolerations" }}
      {{- with index $gateway $key }}
      {{ $key }}:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- end }}
      containers:
        - name: gateway
          image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args:
            - gateway
            - "--listen={{ .Values.listenHost }}:7480"
            - --tls-cert=/etc/annulet/tls/tls.crt
            - --tls-key=/etc/annulet/tls/tls.key
            - --token-file=/etc/annulet/tokens/tokens
            {{- if $gateway.databases }}
            - "--redis={{ .Values.listenHost }}:6379"
            {{- end }}
            {{- range $number, $bucket := $gateway.databases }}
            - {{ printf "--db=%s=%s" $number $bucket | quote }}
            {{- end }}
            {{- range $gateway.extraArgs }}
            - {{ quote . }}
            {{- end }}
          ports:
            - name: https
              containerPort: 7480
            {{- if $gateway.databases }}
            - name: tls-redis
              containerPort: 6379
            {{- end }}
          env:
            - name: ANNULET_SEEDS
              valueFrom:
                configMapKeyRef:
                  name: {{ include "annulet.name" . }}
                  key: ANNULET_SERVER_PEERS
            # The Service can still send connections just after SIGTERM.
            - name: ANNULET_GATEWAY_SHUTDOWN_DELAY
              value: 5s
            - name: ANNULET_CA
              value: /etc/annulet/client/ca.crt
            - name: ANNULET_CERT
              value: /etc/annulet/client/tls.crt
            - name: ANNULET_KEY
              value: /etc/annulet/client/tls.key
          livenessProbe:
            httpGet:
              scheme: HTTPS
              port: https
              path: /healthz
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet:
              scheme: HTTPS
              port: https
              path: /readyz
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 3
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          {{- with $gateway.resources }}
          resources:
            {{- toYaml . | nindent 12 }}
          {{- end }}
          {{- $secrets := list "client" "tls" "tokens" }}
          volumeMounts:
            {{- range $secrets }}
            - name: {{ . }}
              mountPath: /etc/annulet/{{ . }}
              readOnly: true
            {{- end }}
      volumes:
        {{- range $secrets }}
        - name: {{ . }}
          secret:
            secretName: {{ index $gateway (printf "%sSecret" .) | default (printf "%s-%s" $name .) }}
            # 0440
            defaultMode: 288
        {{- end }}
{{- end }}
