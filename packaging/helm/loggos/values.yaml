# Required: an image built from packaging/container/Containerfile, such as example.com/loggos:0.3.0.
image: ""
imagePullSecrets: []

# These two apply when the volumes are formatted. Changing them later does not change the cluster.
members: 3
groups: 1

# Spreads the groups over any number of pods. The first `members` pods found the cluster, and the
# others join it. Choose about two groups for each pod that you expect, and at most 63.
placement:
  # This cannot be undone.
  enabled: false
  # The StatefulSet's replica count, up to 128; 0 means `members`. Change it with `helm upgrade`,
  # which drains pods before it removes them. `kubectl scale` does not, and can cost quorums.
  pods: 0
  # A node label to spread the pods over, such as topology.kubernetes.io/zone. A pod that has this
  # label too uses its value as the zone.
  zoneKey: ""
  # The zone of each Kubernetes node, such as { worker-1: a }, if the pods lack that label.
  zones: {}
  # The ordinals of founding pods that have lost their volumes, and must join as new nodes.
  rejoin: []

storage:
  size: 20Gi
  # Empty for the default storage class.
  className: ""

# A node divides its memory limit among its caches, clients and keys. Without `limits.memory`, the
# limit is the request.
resources:
  requests: { cpu: "1", memory: 1Gi }

# More labels for the members' pods.
podLabels: {}

# No two members share a value of this node label. Empty turns the rule off.
antiAffinityKey: kubernetes.io/hostname
nodeSelector: {}
tolerations: []

# The default profile forbids io_uring, so the nodes fall back to plain system calls.
seccompProfile:
  type: RuntimeDefault

# Required: a Secret with ca.pem, and node-N.pem and node-N.key for each pod, from 1.
tlsSecret: ""
# Required: a Secret with a single root token under the key "token".
rootTokenSecret: ""
# Makes those Secrets optional. Without them, every pod in the Kubernetes cluster has full access.
insecure: false

# These give the pods access to a store. `loggos cluster set --tier URL` then turns tiering on.
tier:
  # A Secret whose keys become environment variables, such as AWS_ACCESS_KEY_ID.
  credentialsSecret: ""
  # A ReadWriteMany PersistentVolumeClaim, which every pod mounts for file:///tier.
  existingClaim: ""
# An existing ServiceAccount for the pods, such as one that is bound to a role with access to the store.
serviceAccountName: ""

kafka:
  # Serves Kafka's protocol on port 9092, to clients inside the Kubernetes cluster.
  enabled: false

serviceMonitor:
  enabled: false
  labels: {}
  # Required with rootTokenSecret: a Secret with any access token under the key "token".
  tokenSecret: ""

# More flags for `loggos serve`, such as ["--scrub-days=7"].
extraArgs: []
