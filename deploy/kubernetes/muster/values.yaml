# Use 1, 3 or 5. Before you lower this, remove the members; see the chart's README.
replicas: 3

image:
  repository: muster
  tag: "" # defaults to the chart's appVersion
  pullPolicy: IfNotPresent
imagePullSecrets: []

# Creates a cluster with its own CAs, TLS and authentication. Without this or tls, any client that
# can reach the pods can read and write all data. Neither can change after the installation.
secure: false

# TLS with your own certificates, instead of secure.
tls:
  enabled: false
  # Secrets with tls.crt, tls.key and ca.crt, as cert-manager writes them. secret is for client
  # connections, and peerSecret for connections between members. The peer certificate must be valid
  # for *.RELEASE-members.NAMESPACE.svc, for both server and client authentication.
  secret: ""
  peerSecret: ""

# A Secret whose key "token" authenticates joining members. If empty, Kubernetes generates a token.
joinTokenSecret: ""

# Replaces the cluster after the loss of a quorum, or by a restored one; see the chart's README.
recovery:
  cluster: "" # the old cluster's ID, in quotes
  member: "" # the pod whose data the new cluster starts from
  from: "" # start from this restored directory of that pod instead, such as /var/lib/muster/restored

# The pause between the pods of a rolling update. Until a restarted pod's old address has left the
# DNS caches, some members cannot reach it, and stopping the next pod would interrupt the quorum.
minReadySeconds: 35

storage:
  size: 8Gi
  className: "" # defaults to the cluster's default storage class

# If this is empty, each member requests 100m of CPU and 256Mi of memory.
resources: {}
#  requests: {cpu: 500m, memory: 1Gi}

# Additional settings: any flag of `muster server --help`, in upper case with underscores and the
# prefix MUSTER_. They override the chart's own settings.
env: {}
# A new cluster compacts its history when the store fills. A cluster from an earlier release keeps
# all history unless you set:
#  MUSTER_AUTO_COMPACTION_RETENTION: auto

# Continuous backup, by a Deployment that runs `muster backup run`. See the chart's README.
backup:
  enabled: false
  # The archive: s3://BUCKET/PREFIX, or the name of an existing PersistentVolumeClaim. Set one.
  to: ""
  claim: ""
  # The age public keys that encrypt the archive. Set these or unencrypted.
  recipients: []
  unencrypted: false
  # A Secret whose keys become environment variables, such as AWS_ACCESS_KEY_ID and
  # AWS_SECRET_ACCESS_KEY.
  envSecret: ""
  # A Secret whose keys become files in /etc/muster/backup, such as a private key or a password.
  filesSecret: ""
  # With tls.enabled, a Secret with the runner's client certificate: tls.crt, tls.key and ca.crt.
  tlsSecret: ""
  # With secure, the Secret whose key "token" enrolls the runner. Defaults to RELEASE-backup-token.
  enrollSecret: ""
  # An existing service account, for a cloud role. Also set MUSTER_BACKUP_S3_IAM.
  serviceAccountName: ""
  # Any flag of `muster backup run --help`, in upper case with underscores and the prefix
  # MUSTER_BACKUP_, and any other variable. They override the chart's own settings.
  env: {}
  #  MUSTER_BACKUP_S3_ENDPOINT: https://s3.example.com
  #  MUSTER_BACKUP_IDENTITY: /etc/muster/backup/age.key
  # A runner that verifies needs about as much memory as a member.
  resources: {}
  podAnnotations: {}

# Turn this off to run only agents, for a cluster whose members are elsewhere.
members:
  enabled: true

# An agent on each node, which registers the node's pods. See docs/guides/kubernetes.md.
agents:
  enabled: false
  # The Secret whose key "token" enrolls the agents. It defaults to RELEASE-agent-token with secure,
  # and if there are neither members nor endpoints.
  enrollSecret: ""
  # The members' client URLs. Defaults to the addresses in the token, or to the chart's Service.
  endpoints: []
  # Instead of a token, a Secret with the agents' client certificate: tls.crt, tls.key and ca.crt.
  tlsSecret: ""
  # An entry FROM:TO lets the pods of the Kubernetes namespace FROM set the annotation muster.ns to TO.
  allowNamespaces: []
  # The node's directory for the identity and the lease.
  hostPath: "" # defaults to /var/lib/muster-agents/NAMESPACE/RELEASE
  # The port for /metrics and /readyz on the node's address, without TLS.
  metricsPort: 8522
  # Any flag of `muster agent --help`, in upper case with underscores and the prefix MUSTER_.
  env: {}
  #  MUSTER_LEASE_TTL: 60s
  # If this is empty, each agent requests 50m of CPU and 64Mi of memory.
  resources: {}
  priorityClassName: system-node-critical
  # Creates a ResourceQuota for that class, without which GKE admits no agent. It limits nothing.
  # Helm then needs the right to manage ResourceQuotas, which a namespace's administrator lacks.
  priorityQuota: false
  # On a node without an agent, a pod with the readiness gate never becomes ready.
  nodeSelector: {}
  tolerations: [{operator: Exists}]
  securityContext: {}
  podLabels: {}
  podAnnotations: {}

# The Kubernetes cluster's DNS domain, so that clients can use fully qualified names.
clusterDomain: cluster.local

# The Service for clients, and the one for DNS. Both also accept clusterIP, loadBalancerClass,
# loadBalancerSourceRanges and externalTrafficPolicy. Both have TCP and UDP ports, which the
# built-in load balancers of AWS and Google Cloud refuse; use externalService there.
service:
  type: ClusterIP
  annotations: {}
dnsService:
  type: ClusterIP
  annotations: {}

# The Service RELEASE-external, for clients outside Kubernetes. It exists only if you set its type,
# has only the TCP port 2379, and accepts the same fields as the others.
externalService:
  # type: LoadBalancer
  annotations: {}

# These cannot change after the installation.
nameOverride: ""
fullnameOverride: ""

commonLabels: {}

# For the members and the backup runner. The security contexts add to or replace the fields of the
# chart's, which meet the restricted Pod Security Standard. The value "" omits a field.
podLabels: {}
podSecurityContext: {}
securityContext: {}
priorityClassName: ""
nodeSelector: {}
tolerations: []

# For the members only.
podAnnotations: {}
serviceAccountName: ""
affinity: {}
topologySpreadConstraints: [] # defaults to spreading across zones and nodes where possible
extraEnv: []
extraVolumes: []
extraVolumeMounts: []
