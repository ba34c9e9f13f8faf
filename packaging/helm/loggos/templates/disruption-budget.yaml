apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ quote .Release.Name }}
  labels: {{ include "loggos.labels" . }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{ include "loggos.labels" . }}
