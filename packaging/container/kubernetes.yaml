# Three nodes with TLS and access tokens. Push the image of the Containerfile, name it below, create
# the Secrets loggos-tls and loggos-root as docs/containers.md shows, and found the cluster once:
#
#   kubectl apply -f kubernetes.yaml
#   kubectl exec loggos-0 -- loggos init
#
# Changing `replicas` does not change the members, and a pod that has lost its volume is refused
# until it joins as a new member: see docs/members.md.
apiVersion: v1
kind: Service
metadata: { name: loggos }
spec:
  clusterIP: None
  # The members must find each other before any is ready.
  publishNotReadyAddresses: true
  selector: { app: loggos }
  ports: [{ name: native, port: 7400 }]
---
apiVersion: v1
kind: Service
metadata: { name: loggos-http }
spec:
  selector: { app: loggos }
  # The writers of an S2 stream are fastest through one gateway.
  sessionAffinity: ClientIP
  ports: [{ name: http, port: 7480 }]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: { name: loggos }
spec:
  maxUnavailable: 1
  selector: { matchLabels: { app: loggos } }
---
apiVersion: apps/v1
kind: StatefulSet
metadata: { name: loggos }
spec:
  serviceName: loggos
  replicas: 3
  podManagementPolicy: Parallel
  selector: { matchLabels: { app: loggos } }
  template:
    metadata: { labels: { app: loggos } }
    spec:
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        fsGroup: 7400
        # It forbids io_uring: see the Containerfile.
        seccompProfile: { type: RuntimeDefault }
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector: { matchLabels: { app: loggos } }
      containers:
        - name: loggos
          image: loggos
          env:
            - { name: LOGGOS_HTTP, value: "0.0.0.0:7480" }
            - { name: LOGGOS_TLS_CA, value: /tls/ca.pem }
            - { name: LOGGOS_ROOT_TOKEN_FILE, value: /auth/token }
            # For the commands that an operator runs in the pod.
            - { name: LOGGOS_TOKEN_FILE, value: /auth/token }
            - { name: NAMESPACE, valueFrom: { fieldRef: { fieldPath: metadata.namespace } } }
            # Clients learn the members' addresses, so they must resolve from other namespaces too.
            - { name: DOMAIN, value: "loggos.$(NAMESPACE).svc" }
            - name: MEMBERS
              value: 1=loggos-0.$(DOMAIN):7400,2=loggos-1.$(DOMAIN):7400,3=loggos-2.$(DOMAIN):7400
          command: [sh, -ec]
          args:
            - |
              node=$((${HOSTNAME##*-} + 1))
              [ -d "$LOGGOS_DATA" ] || loggos format --data "$LOGGOS_DATA" --cluster loggos \
                  --node "$node" --members "$MEMBERS"
              exec loggos serve --tls-cert "/tls/node-$node.pem" --tls-key "/tls/node-$node.key"
          ports: [{ name: native, containerPort: 7400 }, { name: http, containerPort: 7480 }]
          startupProbe: { httpGet: { path: /healthz, port: http }, failureThreshold: 30 }
          livenessProbe: { httpGet: { path: /healthz, port: http }, timeoutSeconds: 5 }
          readinessProbe: { httpGet: { path: /readyz, port: http }, timeoutSeconds: 5 }
          resources: { requests: { cpu: "1", memory: 1Gi }, limits: { memory: 1Gi } }
          volumeMounts:
            - { name: data, mountPath: /data }
            - { name: tls, mountPath: /tls, readOnly: true }
            - { name: auth, mountPath: /auth, readOnly: true }
      volumes:
        - { name: tls, secret: { secretName: loggos-tls, defaultMode: 0440 } }
        - { name: auth, secret: { secretName: loggos-root, defaultMode: 0440 } }
  volumeClaimTemplates:
    - metadata: { name: data }
      spec: { accessModes: [ReadWriteOnce], resources: { requests: { storage: 20Gi } } }
