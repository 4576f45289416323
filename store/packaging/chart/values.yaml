# store/docs/installers.md is the manual.

# 3 or 5.
members: 3

image:
  repository: store
  # Default: the chart's appVersion.
  tag: ""
  pullSecrets: []

# The volume of each member. A StatefulSet cannot change these later.
storage:
  size: 8Gi
  className: ""

# Your own Secrets with tls.crt, tls.key and ca.crt. Default: Helm generates them.
tls:
  serverSecret: ""
  peerSecret: ""

backup:
  # s3://BUCKET/FOLDER, or /backup/FOLDER with claimName. Default: no backup.
  url: ""
  retention: 24h
  # A PersistentVolumeClaim that all members can mount, at /backup.
  claimName: ""
  # A Secret with AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY.
  credentialsSecret: ""
  # A Secret whose key `passphrase` encrypts the backup.
  passphraseSecret: ""
  # Flags such as --backup-s3-endpoint=URL.
  s3Args: []

# Either runs a single member, from which the cluster grows once you unset the value.
recover:
  # The number of the pod whose data are kept after the quorum is lost. -1: none.
  survivor: -1
  # Restores the backup into the empty volume of pod 0.
  fromBackup: false
  # Flags of the restore, such as --time=T.
  restoreArgs: []

metrics:
  # Needs the CRDs of the Prometheus Operator.
  podMonitor: false
  podMonitorLabels: {}

# More flags of the server, such as --auto-compaction-retention=1h.
extraArgs: []

clusterDomain: cluster.local
resources:
  requests: {cpu: 100m, memory: 256Mi}
# Default: members prefer different nodes.
affinity: {}
nodeSelector: {}
tolerations: []
priorityClassName: ""
serviceAccountName: ""
