# The list is outside the pod template, so that scaling restarts no pod. A container reads the
# current list whenever it starts.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "annulet.name" . }}
  labels:
    {{- include "annulet.labels" . | nindent 4 }}
data:
  ANNULET_SERVER_PEERS: {{ include "annulet.peers" . | quote }}
