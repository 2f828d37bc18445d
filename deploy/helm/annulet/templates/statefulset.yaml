{{- $name := include "annulet.name" . -}}
{{- /* The defaults are for `helm upgrade --reuse-values` from a chart without these values. */ -}}
{{- $delay := .Values.readinessDelaySeconds | default 35 | int -}}
{{- $wait := .Values.stopWaitSeconds | default 120 | int -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels:
    {{- include "annulet.labels" . | nindent 4 }}
spec:
  serviceName: {{ $name }}
  replicas: {{ .Values.replicas }}
  # No node becomes ready without its peers, so the pods must not wait for each other. Overlapping
  # rollouts can then stop several pods at once, so the preStop hook makes them take turns.
  podManagementPolicy: Parallel
  updateStrategy:
    type: RollingUpdate
  minReadySeconds: {{ .Values.minReadySeconds }}
  selector:
    matchLabels:
      {{- include "annulet.selector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "annulet.labels" . | nindent 8 }}
      {{- with .Values.podAnnotations }}
      annotations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: {{ add $wait .Values.terminationGracePeriodSeconds }}
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      affinity:
        podAntiAffinity:
          {{- if eq .Values.antiAffinity "hard" }}
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  {{- include "annulet.selector" . | nindent 18 }}
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    {{- include "annulet.selector" . | nindent 20 }}
          {{- end }}
      {{- range $key := list "imagePullSecrets" "nodeSelector" "tolerations" "topologySpreadConstraints" }}
      {{- with index $.Values $key }}
      {{ $key }}:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- end }}
      containers:
        - name: annulet
          image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args: [serve, --log-format, json]
          ports:
            - name: https
              containerPort: {{ .Values.port }}
          envFrom:
            - configMapRef:
                name: {{ $name }}
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: ANNULET_SERVER_ADVERTISE
              value: "$(POD_NAME).{{ include "annulet.domain" . }}:{{ .Values.port }}"
            - name: ANNULET_SERVER_LISTEN
              value: "{{ .Values.listenHost }}:{{ .Values.port }}"
            - name: ANNULET_SERVER_DATA
              value: /var/lib/annulet
            - name: ANNULET_SERVER_CA
              value: /etc/annulet/ca.crt
            - name: ANNULET_SERVER_CERT
              value: /etc/annulet/tls.crt
            - name: ANNULET_SERVER_KEY
              value: /etc/annulet/tls.key
            # For `kubectl exec POD -- annulet cluster status`.
            - name: ANNULET_SEEDS
              value: $(ANNULET_SERVER_ADVERTISE)
            - name: ANNULET_CA
              value: $(ANNULET_SERVER_CA)
            - name: ANNULET_CERT
              value: $(ANNULET_SERVER_CERT)
            - name: ANNULET_KEY
              value: $(ANNULET_SERVER_KEY)
            {{- include "annulet.variables" (dict "prefix" "ANNULET_SERVER" "settings" .Values.settings) | indent 12 }}
            {{- with .Values.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          lifecycle:
            preStop:
              exec:
                command: [annulet, node, prepare-stop, "--max-wait={{ $wait }}s", "--settle={{ min $delay 3600 }}s"]
          # /healthz answers before the node opens its store, and does not depend on its peers. So
          # no startup probe has to guess how long a migration or a wait for peers can take.
          # /readyz here would kill a waiting node, and a TCP probe counts as a failed TLS handshake.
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
            # Peers and clients keep a replaced pod's old address until their DNS caches expire.
            # The wait is part of readiness, because evictions ignore minReadySeconds.
            initialDelaySeconds: {{ $delay }}
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 3
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          resources:
            {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            - name: data
              mountPath: /var/lib/annulet
            - name: tls
              mountPath: /etc/annulet
              readOnly: true
      volumes:
        - name: tls
          secret:
            secretName: {{ .Values.tlsSecret | default (printf "%s-tls" $name) }}
            # 0440
            defaultMode: 288
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ . | quote }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.storage.size }}
