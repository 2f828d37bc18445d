apiVersion: v1
kind: Service
metadata:
  name: {{ include "annulet.name" . }}
  labels:
    {{- include "annulet.labels" . | nindent 4 }}
spec:
  clusterIP: None
  # A node that founds, joins or recovers becomes ready only after its peers have reached it.
  publishNotReadyAddresses: true
  selector:
    {{- include "annulet.selector" . | nindent 4 }}
  ports:
    - name: https
      port: {{ .Values.port }}
      targetPort: https
