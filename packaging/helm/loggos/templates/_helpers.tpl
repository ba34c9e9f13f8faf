{{- define "loggos.labels" -}}
{ app.kubernetes.io/name: loggos, app.kubernetes.io/instance: {{ quote .Release.Name }} }
{{- end }}

{{/* Clients learn these addresses, so they must resolve from other namespaces too. */}}
{{- define "loggos.members" -}}
{{- $count := int .Values.members }}
{{- if or (lt $count 1) (gt $count 15) }}{{ fail "members must be 1 to 15" }}{{ end }}
{{- range $index := until $count }}
{{- if $index }},{{ end }}
{{- add1 $index }}={{ $.Release.Name }}-{{ $index }}.{{ $.Release.Name }}.{{ $.Release.Namespace }}.svc:7400
{{- end }}
{{- end }}
