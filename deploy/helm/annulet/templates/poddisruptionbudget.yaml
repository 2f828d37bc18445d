apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "annulet.name" . }}
  labels:
    {{- include "annulet.labels" . | nindent 4 }}
spec:
  # Any two nodes can hold two of a partition's three replicas.
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "annulet.selector" . | nindent 6 }}
