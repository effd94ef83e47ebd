# Use 1, 3 or 5. Before you lower this, remove the members; see the chart's README.
replicas: 3

image:
  repository: muster
  tag: "" # defaults to the chart's appVersion
  pullPolicy: IfNotPresent
imagePullSecrets: []

# Without TLS, any client that can reach the pods can read and write all data.
tls:
  enabled: false
  # Secrets with tls.crt, tls.key and ca.crt, as cert-manager writes them. secret is for client
  # connections, and peerSecret for connections between members. The peer certificate must be valid
  # for *.RELEASE-members.NAMESPACE.svc, for both server and client authentication.
  secret: ""
  peerSecret: ""

# A Secret whose key "token" authenticates joining members. If empty, Kubernetes generates a token.
joinTokenSecret: ""

storage:
  size: 8Gi
  className: "" # defaults to the cluster's default storage class

resources: {}
#  requests: {cpu: 500m, memory: 1Gi}

# Additional settings: any flag of `muster server --help`, in upper case with underscores and the
# prefix MUSTER_. They override the chart's own settings.
env: {}
# A new cluster compacts its history when the store fills. A cluster from an earlier release keeps
# all history unless you set:
#  MUSTER_AUTO_COMPACTION_RETENTION: auto

# The Kubernetes cluster's DNS domain, so that clients can use fully qualified names.
clusterDomain: cluster.local

podAnnotations: {}
nodeSelector: {}
tolerations: []
