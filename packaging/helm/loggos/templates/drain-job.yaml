{{- if (.Values.placement).enabled }}
{{- $pods := int (include "loggos.pods" .) }}
{{- $live := lookup "apps/v1" "StatefulSet" .Release.Namespace .Release.Name }}
# Drains the pods that this revision does not have. Helm removes them only if this succeeds.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ .Release.Name }}-drain
  labels: {{ include "loggos.labels" . }}
  annotations:
    # An upgrade that removes no pod must work while the cluster is down.
    helm.sh/hook: pre-rollback{{ if gt (int ($live.spec).replicas) $pods }},pre-upgrade{{ end }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 2
  # The pod lacks the chart's labels, so the Services and the disruption budget ignore it.
  template:
    spec:
      restartPolicy: Never
      enableServiceLinks: false
      automountServiceAccountToken: false
      {{- with .Values.serviceAccountName }}
      serviceAccountName: {{ quote . }}
      {{- end }}
      imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
      nodeSelector: {{ toJson .Values.nodeSelector }}
      tolerations: {{ toJson .Values.tolerations }}
      securityContext:
        runAsNonRoot: true
        fsGroup: 7400
        seccompProfile: { type: RuntimeDefault }
      containers:
        - name: drain
          image: {{ quote .Values.image }}
          command:
            - sh
            - -ec
            - |
              # Only a node's address tells its pod. Repeat, in case a pod joins during the drain.
              drained=
              while true; do
                hosts=$(loggos host list)
                nodes=$(echo "$hosts" | awk '
                  sub(/[.]{{ .Release.Name }}[.]{{ .Release.Namespace }}[.]svc:7400$/, "", $4) {
                    found = 1
                    sub(/.*-/, "", $4)
                    if ($4 + 0 >= {{ $pods }}) { printf "%s%s", comma, $3; comma = "," }
                  }
                  END { exit !found }') || { echo "no pod is listed: $hosts"; exit 1; }
                if [ -z "$nodes" ] || [ "$nodes" = "$drained" ]; then exit 0; fi
                loggos host drain --node "$nodes"
                drained=$nodes
              done
          env:
            - { name: LOGGOS_TARGET, value: {{ include "loggos.targets" . | quote }} }
            {{- if .Values.insecure }}
            - { name: LOGGOS_INSECURE, value: "1" }
            {{- end }}
            {{- if .Values.tlsSecret }}
            - { name: LOGGOS_TLS_CA, value: /tls/ca.pem }
            # For nodes that run with --tls-verify-clients.
            - { name: LOGGOS_TLS_CERT, value: /tls/node-1.pem }
            - { name: LOGGOS_TLS_KEY, value: /tls/node-1.key }
            {{- end }}
            {{- if .Values.rootTokenSecret }}
            - { name: LOGGOS_TOKEN_FILE, value: /auth/token }
            {{- end }}
          resources:
            requests: { cpu: 50m, memory: 64Mi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            {{- if .Values.tlsSecret }}
            - { name: tls, mountPath: /tls, readOnly: true }
            {{- end }}
            {{- if .Values.rootTokenSecret }}
            - { name: auth, mountPath: /auth, readOnly: true }
            {{- end }}
      volumes:
        {{- with .Values.tlsSecret }}
        - { name: tls, secret: { secretName: {{ quote . }}, defaultMode: 0440 } }
        {{- end }}
        {{- with .Values.rootTokenSecret }}
        - { name: auth, secret: { secretName: {{ quote . }}, defaultMode: 0440 } }
        {{- end }}
{{- end }}
