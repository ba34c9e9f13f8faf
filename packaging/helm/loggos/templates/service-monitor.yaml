{{- if .Values.serviceMonitor.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ quote .Release.Name }}
  labels: {{ toJson .Values.serviceMonitor.labels }}
spec:
  jobLabel: app.kubernetes.io/name
  selector:
    matchLabels: {{ include "loggos.labels" . }}
  endpoints:
    - port: metrics
      {{- with .Values.tlsSecret }}
      scheme: https
      tlsConfig:
        serverName: {{ $.Release.Name }}-http.{{ $.Release.Namespace }}.svc
        ca:
          secret: { name: {{ quote . }}, key: ca.pem }
      {{- end }}
      {{- if .Values.rootTokenSecret }}
      authorization:
        credentials:
          name: {{ required "set serviceMonitor.tokenSecret" .Values.serviceMonitor.tokenSecret | quote }}
          key: token
      {{- end }}
{{- end }}
