apiVersion: v1
kind: Service
metadata:
  name: {{ quote .Release.Name }}
  labels: {{ include "loggos.labels" . }}
spec:
  clusterIP: None
  # The members must find each other before any of them is ready.
  publishNotReadyAddresses: true
  selector: {{ include "loggos.labels" . }}
  ports:
    - { name: native, port: 7400 }
    - { name: metrics, port: 7480 }
    {{- if (.Values.kafka).enabled }}
    - { name: kafka, port: 9092 }
    {{- end }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-http
  labels: {{ include "loggos.labels" . }}
spec:
  selector: {{ include "loggos.labels" . }}
  # The writers of an S2 stream are fastest through one gateway.
  sessionAffinity: ClientIP
  ports: [{ name: http, port: 7480 }, { name: etcd, port: 2379 }]
