{{- if (.Values.placement).enabled }}
# These settings are outside the pod template, so that changing them restarts no pod.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}-placement
  labels: {{ include "loggos.labels" . }}
data:
  zones: "{{ range $host, $zone := .Values.placement.zones }}{{ $host }}={{ $zone }} {{ end }}"
  rejoin: {{ join " " .Values.placement.rejoin | quote }}
{{- end }}
