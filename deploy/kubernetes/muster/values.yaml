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

# The Kubernetes cluster's DNS domain, so that clients can use fully qualified names.
clusterDomain: cluster.local

podAnnotations: {}
nodeSelector: {}
tolerations: []
