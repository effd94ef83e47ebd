# One, three or five. To have fewer, remove the members first: see the chart's README.
replicas: 3

image:
  repository: muster
  tag: "" # the chart's appVersion
  pullPolicy: IfNotPresent
imagePullSecrets: []

# Without TLS whoever reaches the pods reads and writes everything.
tls:
  enabled: false
  # Secrets with tls.crt, tls.key and ca.crt, as cert-manager writes them: one shown to clients, one to members. That for members
  # has to be good for *.RELEASE-members.NAMESPACE.svc, for servers and clients.
  secret: ""
  peerSecret: ""

# A secret whose key "token" all members show each other when they join. If empty, Kubernetes makes one.
joinTokenSecret: ""

storage:
  size: 8Gi
  className: "" # the cluster's default

resources: {}
#  requests: {cpu: 500m, memory: 1Gi}

# Further settings: any flag of `muster server --help`, in capitals, with MUSTER_ before it. They also stand instead of those that
# the chart makes.
env: {}
# A new cluster compacts its history when the store fills. One that an earlier release created keeps all history without this:
#  MUSTER_AUTO_COMPACTION_RETENTION: auto

# What the cluster's DNS calls itself: clients may use full names.
clusterDomain: cluster.local

podAnnotations: {}
nodeSelector: {}
tolerations: []
