# The number of nodes. Before you lower it, decommission the nodes with the highest numbers.
replicas: 3

# Whether an install runs a Job that founds the cluster: true, false, or auto, which leaves it out
# of rendered templates. See docs/operations/kubernetes.md#install-from-rendered-templates.
foundAtInstall: auto

image:
  # Push the image to a registry that your cluster can reach, and name it here.
  repository: annulet
  # The default is the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# A Secret with ca.crt, tls.crt and tls.key. The certificate must be valid for
# *.NAME.NAMESPACE.svc.CLUSTER_DOMAIN, where NAME is the name of the StatefulSet.
# The default is NAME-tls.
tlsSecret: ""
clusterDomain: cluster.local

port: 7400
# Use "[::]" if the pods have IPv6 addresses.
listenHost: 0.0.0.0

storage:
  # `helm upgrade` alone cannot change this. See docs/operations/kubernetes.md#enlarge-the-volumes.
  size: 20Gi
  # The default is the cluster's default class.
  className: ""

# Server settings, named as in server.toml. Give an array of tables as TOML text.
# The chart sets the addresses, the paths and `peers` itself.
#   settings:
#     cache_bytes: 1073741824
#     blob_compression: zstd
#     limits:
#       connections: 4096
settings: {}
# Further variables, such as ANNULET_SERVER_ZONE from a label of the pod.
extraEnv: []

resources:
  requests:
    cpu: 500m
    memory: 2Gi
  # The default cache size is an eighth of this limit.
  limits:
    memory: 2Gi

# "hard" puts each node on its own Kubernetes node, and "soft" only prefers that.
antiAffinity: hard
topologySpreadConstraints: []
nodeSelector: {}
tolerations: []
podAnnotations: {}

# How long a started pod counts as not ready, which delays the next restart or eviction. Keep it
# 5 seconds above the time for which DNS answers are cached, usually 30 seconds.
readinessDelaySeconds: 35
# A further pause in a rolling update, in which a node receives the writes that it missed.
# Kubernetes before 1.34 ignores it for this StatefulSet.
minReadySeconds: 15
# The longest that a pod delays its stop while another is down or has just started. Keep it above
# twice the time from a pod's stop until the end of its readinessDelaySeconds.
stopWaitSeconds: 120
# The time for the stop itself, after that wait. Keep it at least 5 seconds above limits.stop_ms.
terminationGracePeriodSeconds: 30

# The gateway, as the Service NAME-gateway. See docs/operations/gateway.md#kubernetes.
gateway:
  enabled: false
  replicas: 2
  # The bucket of each Redis database. Without any, the gateway serves only HTTP.
  #   databases:
  #     "0": sessions
  #     "1": pages,approximate
  databases: {}
  # A Secret with the cluster's ca.crt, and a `client` certificate as tls.crt and tls.key.
  # The default is NAME-gateway-client.
  clientSecret: ""
  # A Secret with the tls.crt and tls.key that callers see. The default is NAME-gateway-tls.
  tlsSecret: ""
  # A Secret with the file `tokens`, which holds the passwords. The default is NAME-gateway-tokens.
  tokensSecret: ""
  # Further flags, such as --connections=4096.
  extraArgs: []
  resources:
    requests:
      cpu: 250m
      memory: 256Mi
    limits:
      memory: 2Gi
  nodeSelector: {}
  tolerations: []
  podAnnotations: {}

# Backups to S3, by the CronJob NAME-backup. See docs/operations/nightly-backups.md.
backup:
  enabled: false
  # s3://BUCKET/PREFIX. Each backup is written below it, under the name and UID of its Job.
  destination: ""
  # In the time zone of the Kubernetes control plane.
  schedule: "0 2 * * *"
  # The number of pods, each of which saves one shard.
  shards: 1
  # The age public keys to encrypt to. Without any, backups are not encrypted.
  recipients: []
  # The time between full backups, such as 7d. By default, every backup is a full one.
  fullEvery: ""
  # How long backups are kept, such as 30d. This adds the CronJob NAME-prune.
  # By default, none is deleted.
  keep: ""
  # The last backups of each bucket that are kept at any age, with its last two full ones.
  keepLast: 7
  pruneSchedule: "0 14 * * *"
  # Further flags of `annulet backup`, such as --rate=50MB.
  extraArgs: []
  # A Job fails if it takes longer than this.
  deadlineSeconds: 82800
  # A Secret with the cluster's ca.crt, and a read-only `client` certificate as tls.crt and tls.key.
  # The default is NAME-backup-client.
  clientSecret: ""
  # A Secret whose entries become variables, such as AWS_ACCESS_KEY_ID and AWS_ENDPOINT_URL.
  # The default is NAME-backup-s3.
  s3Secret: ""
  # A Secret with the ca.crt of the S3 server, if that is a private CA.
  s3CaSecret: ""
  # Use the role of the pod or its machine instead of keys. s3Secret is then optional.
  instanceCredentials: false
  serviceAccountName: ""
  resources:
    requests:
      cpu: 500m
      memory: 512Mi
    limits:
      memory: 2Gi
  nodeSelector: {}
  tolerations: []
  podAnnotations: {}
