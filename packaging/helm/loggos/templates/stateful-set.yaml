{{- include "loggos.checkPlacement" . }}
{{- if not (or .Values.insecure (and .Values.tlsSecret .Values.rootTokenSecret)) }}
{{- fail "set tlsSecret and rootTokenSecret (see docs/containers.md), or insecure=true" }}
{{- end }}
{{- $placed := (.Values.placement).enabled -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ quote .Release.Name }}
  labels: {{ include "loggos.labels" . }}
  {{- if $placed }}
  annotations: { loggos/founders: {{ quote .Values.members }} }
  {{- end }}
spec:
  serviceName: {{ quote .Release.Name }}
  replicas: {{ include "loggos.pods" . }}
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{ include "loggos.labels" . }}
  template:
    metadata:
      labels:
        {{- range $name, $value := merge (include "loggos.labels" . | fromYaml) (.Values.podLabels | default dict) }}
        {{ quote $name }}: {{ quote $value }}
        {{- end }}
    spec:
      # Service links would add variables that begin with LOGGOS_.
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
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {{ toJson .Values.seccompProfile }}
      {{- with .Values.antiAffinityKey }}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: {{ quote . }}
              labelSelector:
                matchLabels: {{ include "loggos.labels" $ }}
      {{- end }}
      {{- if and $placed (.Values.placement).zoneKey }}
      topologySpreadConstraints:
        - topologyKey: {{ quote .Values.placement.zoneKey }}
          maxSkew: 1
          whenUnsatisfiable: DoNotSchedule
          labelSelector:
            matchLabels: {{ include "loggos.labels" . }}
      {{- end }}
      containers:
        - name: loggos
          image: {{ required "set image to a build of packaging/container/Containerfile" .Values.image | quote }}
          command:
            - sh
            - -ec
            - |
              node=$((${HOSTNAME##*-} + 1))
              {{- if .Values.tlsSecret }}
              export LOGGOS_TLS_CERT=/tls/node-$node.pem LOGGOS_TLS_KEY=/tls/node-$node.key
              {{- end }}
              {{- if $placed }}
              # Loggos allows 63 bytes for the name of a host.
              export LOGGOS_HOST="$NODE_NAME"
              if [ ${#NODE_NAME} -gt 63 ]; then
                LOGGOS_HOST=$(printf %.54s-%.8s "$NODE_NAME" "$(echo "$NODE_NAME" | sha256sum)")
              fi
              for pair in $ZONES; do
                if [ "${pair%%=*}" = "$NODE_NAME" ]; then ZONE=${pair#*=}; fi
              done
              if [ -n "$ZONE" ]; then export LOGGOS_ZONE="$ZONE"; fi
              if [ "$node" -gt {{ int .Values.members }} ] ||
                echo "$REJOIN" | grep -qw "${HOSTNAME##*-}"; then
                unset LOGGOS_FORMAT_CLUSTER LOGGOS_FORMAT_MEMBERS LOGGOS_FORMAT_GROUPS
                exec loggos serve --join {{ include "loggos.targets" . }} \
                  --advertise "$HOSTNAME.{{ .Release.Name }}.{{ .Release.Namespace }}.svc:7400" "$@"
              fi
              {{- end }}
              exec loggos serve --format-node "$node" "$@"
            - loggos
          args: {{ toJson .Values.extraArgs }}
          {{- with (.Values.tier).credentialsSecret }}
          envFrom: [{ secretRef: { name: {{ quote . }} } }]
          {{- end }}
          env:
            - { name: LOGGOS_FORMAT_CLUSTER, value: {{ quote .Release.Name }} }
            - { name: LOGGOS_FORMAT_MEMBERS, value: {{ include "loggos.members" . | quote }} }
            - { name: LOGGOS_FORMAT_GROUPS, value: {{ quote .Values.groups }} }
            {{- if $placed }}
            - { name: NODE_NAME, valueFrom: { fieldRef: { fieldPath: spec.nodeName } } }
            {{- with .Values.placement.zoneKey }}
            - { name: ZONE, valueFrom: { fieldRef: { fieldPath: "metadata.labels['{{ . }}']" } } }
            {{- end }}
            {{- range list "zones" "rejoin" }}
            - name: {{ upper . }}
              valueFrom:
                configMapKeyRef: { name: {{ $.Release.Name }}-placement, key: {{ . }} }
            {{- end }}
            {{- end }}
            - { name: LOGGOS_HTTP, value: "0.0.0.0:7480" }
            - { name: LOGGOS_ETCD, value: "0.0.0.0:2379" }
            {{- if (.Values.kafka).enabled }}
            # Each broker advertises its member's host name.
            - { name: LOGGOS_KAFKA, value: "0.0.0.0:9092" }
            {{- end }}
            {{- if .Values.insecure }}
            - { name: LOGGOS_INSECURE, value: "1" }
            {{- end }}
            {{- if (.Values.tier).existingClaim }}
            - { name: LOGGOS_TIER_DIR, value: /tier }
            {{- end }}
            {{- if .Values.tlsSecret }}
            - { name: LOGGOS_TLS_CA, value: /tls/ca.pem }
            {{- end }}
            {{- if .Values.rootTokenSecret }}
            - { name: LOGGOS_ROOT_TOKEN_FILE, value: /auth/token }
            # For the commands that an operator runs in the pod.
            - { name: LOGGOS_TOKEN_FILE, value: /auth/token }
            {{- end }}
          ports:
            - { name: native, containerPort: 7400 }
            - { name: http, containerPort: 7480 }
            - { name: etcd, containerPort: 2379 }
            {{- if (.Values.kafka).enabled }}
            - { name: kafka, containerPort: 9092 }
            {{- end }}
          # The health checks need neither TLS nor a token.
          startupProbe: { httpGet: { path: /healthz, port: http }, failureThreshold: 30 }
          livenessProbe: { httpGet: { path: /healthz, port: http }, timeoutSeconds: 5 }
          readinessProbe: { httpGet: { path: /readyz, port: http }, timeoutSeconds: 5 }
          {{- $resources := deepCopy (.Values.resources | default dict) }}
          {{- with ($resources.requests).memory }}
          {{- $resources = merge $resources (dict "limits" (dict "memory" .)) }}
          {{- end }}
          resources: {{ toJson $resources }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: data, mountPath: /data }
            {{- if (.Values.tier).existingClaim }}
            - { name: tier, mountPath: /tier }
            {{- end }}
            {{- if .Values.tlsSecret }}
            - { name: tls, mountPath: /tls, readOnly: true }
            {{- end }}
            {{- if .Values.rootTokenSecret }}
            - { name: auth, mountPath: /auth, readOnly: true }
            {{- end }}
      volumes:
        {{- with (.Values.tier).existingClaim }}
        - { name: tier, persistentVolumeClaim: { claimName: {{ quote . }} } }
        {{- end }}
        {{- with .Values.tlsSecret }}
        - { name: tls, secret: { secretName: {{ quote . }}, defaultMode: 0440 } }
        {{- end }}
        {{- with .Values.rootTokenSecret }}
        - { name: auth, secret: { secretName: {{ quote . }}, defaultMode: 0440 } }
        {{- end }}
  volumeClaimTemplates:
    - metadata: { name: data }
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: { storage: {{ quote .Values.storage.size }} }
