# See docs/guides/kubernetes.md.

# Number of nodes. Lower it with `helm upgrade`, which moves the data first, and never with `kubectl scale`.
replicas: 3
# Copies of each key. Used only when the cluster is created.
replicationFactor: 3

image:
  # The image is not on a public registry: build it and push it to your own.
  repository: localhost/quorate
  # Defaults to the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  # Names of Secrets.
  pullSecrets: []

# Required: a Secret whose key `secret` holds the cluster secret.
clusterSecret: ""
# A Secret with ca.crt, tls.crt and tls.key. Required unless `insecure` is true.
tlsSecret: ""
# Trust the network: run without TLS, and give everyone full access until the cluster has users.
insecure: false
# A Secret whose key `token` holds an operator's token, for the chart's jobs. Create it when you add that operator.
# Defaults to NAME-operator, where NAME is the name of the StatefulSet.
operatorSecret: ""

# The nodes' configuration file, in TOML. The chart overrides names, addresses, paths and the zone.
config: ""
# Additional environment variables for the nodes, as in a container spec.
env: []

# Each node's volume. Kubernetes does not allow changing these after installation.
storage:
  size: 20Gi
  # Defaults to the cluster's default class. It must provide a block device or local disk, not a network file system.
  className: ""

# A node sizes its cache from the memory limit. A CPU limit turns off busy polling.
resources:
  requests: { cpu: 500m, memory: 2Gi }
  limits: { memory: 2Gi }

autopilot:
  # The autopilot never shrinks the ring below this size. 0 means `replicationFactor`.
  minNodes: 0
  # How long to wait for more new nodes, so that they join in a single rebalance.
  joinDelay: 30s
  # Remove a node that has been down for this long, such as 1h.
  removeDeadAfter: "off"

scaleDown:
  # Run the scale-down hook before every upgrade. For tools such as Argo CD that render the chart without access to the
  # cluster, so that it cannot see the current size. Enable it after the first installation.
  always: false

# A policy that keeps Kubernetes from restarting a pod while another is down, and from removing one that still has data.
# It needs the right to create cluster-wide ValidatingAdmissionPolicies. `auto` installs it when the chart is rendered
# without access to the cluster, and so cannot check for itself.
admissionPolicy: auto
# Allow a `helm upgrade` that restarts the pods while one is down. Without the policy, keys can lose their quorum.
restartWhileDegraded: false

backup:
  enabled: false
  schedule: "0 3 * * *"
  timeZone: Etc/UTC
  # Skip scheduled runs, for example during a restore.
  suspend: false
  # Set one of these: s3://BUCKET/PREFIX, or the name of an existing PersistentVolumeClaim.
  s3Url: ""
  claimName: ""
  # A Secret with AWS_* environment variables.
  credentialsSecret: ""
  # An existing ServiceAccount, for credentials through workload identity.
  serviceAccountName: ""
  # A Secret whose key `key` encrypts the backups.
  keySecret: ""
  # Keep this many backups, and also those younger than `keepWithin`, such as 30d.
  keep: 7
  keepWithin: ""
  # Stop a run after this long, because one that hangs blocks all later ones.
  deadlineSeconds: 43200
  resources:
    requests: { cpu: 250m, memory: 512Mi }

# A proxy for the Redis protocol, as the Service NAME-redis. It runs if there are any databases.
redis:
  # Such as ["0=sessions", "1=cache,independent-keys"]. Create these strong buckets first.
  databases: []
  replicas: 2
  scripts: true
  # A Secret with tls.crt and tls.key, for TLS with callers. Required unless `insecure` is true, here or at the top level.
  tlsSecret: ""
  # Accept callers without TLS, who then send their tokens in plaintext.
  insecure: false
  resources:
    requests: { cpu: 250m, memory: 256Mi }

# Needs the Prometheus Operator.
serviceMonitor:
  enabled: false
  interval: 15s
  labels: {}
  # A Secret whose key `token` holds a user's token. Required unless the cluster is `insecure` and has no users.
  tokenSecret: ""

clusterDomain: cluster.local
# A restarted pod has a new IP address, and is unreachable until cached DNS answers expire. It stays unready for this
# long, so that Kubernetes does not stop the next pod too early. CoreDNS usually caches for 30 seconds.
readinessDelaySeconds: 40
# Must exceed the settings http.leave_ms and deadlines.drain_ms combined (15 seconds by default).
terminationGracePeriodSeconds: 60

# Never run two nodes on one machine. Turn this off only for test clusters.
onePerMachine: true
# DoNotSchedule enforces an even spread over zones, but needs a zone label on every machine.
zoneSpread: ScheduleAnyway
priorityClassName: ""
podAnnotations: {}

# Resources of the init and scale-down jobs.
jobResources:
  requests: { cpu: 50m, memory: 64Mi }
  limits: { memory: 256Mi }

# These apply to both nodes and jobs.
nodeSelector: {}
tolerations: []
podLabels: {}
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: { type: RuntimeDefault }
