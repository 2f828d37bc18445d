# The number of nodes. Before you lower it, decommission the nodes with the highest numbers.
replicas: 3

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
  size: 20Gi
  # The default is the cluster's default class.
  className: ""

# Server settings, named as in server.toml. Give an array of tables as TOML text.
#   settings:
#     cache_bytes: 1073741824
#     blob_compression: zstd
#     limits:
#       connections: 4096
settings: {}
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

# How long a restarted node must be ready before the next one restarts. It receives the writes that
# it missed in this time.
minReadySeconds: 15
# Keep this at least 5 seconds above limits.stop_ms.
terminationGracePeriodSeconds: 30
