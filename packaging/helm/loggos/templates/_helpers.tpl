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

{{- define "loggos.pods" -}}
{{ int ((.Values.placement).pods | default .Values.members) }}
{{- end }}

{{/* The founders' addresses, which scaling never changes. */}}
{{- define "loggos.targets" -}}
{{ regexReplaceAll "[0-9]+=" (include "loggos.members" .) "" }}
{{- end }}

{{/* Under `helm template`, `lookup` finds nothing, so only the values are checked. */}}
{{- define "loggos.checkPlacement" -}}
{{- $members := int .Values.members }}
{{- $pods := int (include "loggos.pods" .) }}
{{- $live := lookup "apps/v1" "StatefulSet" .Release.Namespace .Release.Name }}
{{- $founders := dig "metadata" "annotations" "loggos/founders" "" $live }}
{{- if (.Values.placement).enabled }}
  {{- $founders = int ($founders | default ($live.spec).replicas | default $members) }}
  {{- if ne $members $founders }}
    {{- fail (printf "members must stay %d: scale with placement.pods" $founders) }}
  {{- else if lt $members 3 }}
    {{- fail "placement needs at least 3 members" }}
  {{- else if gt (int .Values.groups) 63 }}
    {{- fail "placement allows at most 63 groups" }}
  {{- else if or (lt $pods $members) (gt $pods 128) }}
    {{- fail (printf "placement.pods must be %d (members) to 128" $members) }}
  {{- end }}
  {{- with .Values.tlsSecret }}
    {{- $files := (lookup "v1" "Secret" $.Release.Namespace .).data }}
    {{- range $index := until $pods }}
      {{- range list "pem" "key" }}
        {{- $file := printf "node-%d.%s" (add1 $index) . }}
        {{- if and $files (not (hasKey ($files | default dict) $file)) }}
          {{- fail (printf "add %s to the Secret %s first" $file $.Values.tlsSecret) }}
        {{- end }}
      {{- end }}
    {{- end }}
  {{- end }}
{{- else if $founders }}
  {{- fail "placement cannot be turned off: keep placement.enabled and placement.pods set" }}
{{- else if (.Values.placement).pods }}
  {{- fail "placement.pods needs placement.enabled=true" }}
{{- end }}
{{- end }}
