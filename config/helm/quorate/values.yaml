# One release runs one party's replica, and its other services if you enable them. config/helm/README.md has the steps.

image:
  # Required: the repository to which you have pushed the image.
  repository: ""
  # Default: the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# Required: the text of cluster.toml, e.g. with --set-file cluster=config/cluster.toml. It contains no secrets.
# Each pod adds later epochs to a copy of its own. A change of this value restarts all pods.
cluster: ""
# Required: `cluster_id` in the replica.toml that `quorate party join` wrote. A copy with another id is refused.
clusterId: ""

replica:
  # Required: `id` in the replica.toml that `quorate party join` wrote.
  id: null
  # Only for a replica that joins a running cluster: `address` in that file.
  address: ""
  # Required: an existing Secret with replica-tls.key. The first voting key, replica.key, never goes into a Secret.
  secret: ""
  # TOML tables that are appended to replica.toml: [log], [settings], [limits], [storage], [addresses].
  config: ""
  # The whole state must fit in memory, so there is no default limit.
  resources:
    requests: { cpu: 500m, memory: 512Mi }

persistence:
  # Twice `data_bytes`, a window of batches, and the ledger take 7 GiB with the default parameters.
  size: 10Gi
  # Default: the default class. Its volumes must honour fsync, and must never be restored from snapshots.
  storageClass: ""

# The address on which the pod listens. With IPv6, use "[::]".
listenHost: 0.0.0.0

# The replica's address in cluster.toml must lead to this Service, from all replicas and clients.
service:
  type: ClusterIP
  port: 7100
  annotations: {}

# The status and the metrics, at ports 7200 and 7400, need no password, so only these peers may reach them.
networkPolicy:
  enabled: true
  metricsFrom:
    - namespaceSelector:
        matchLabels: { kubernetes.io/metadata.name: monitoring }

# Covers the replicas of all releases in this namespace that have the same `group`, so enable it in only one of them.
podDisruptionBudget:
  enabled: false
  # Required: the number of these replicas, minus those that a drain may evict. That is 3 for all of a cluster of four.
  # With a single replica here, 1 makes a drain wait until you have asked the other parties.
  minAvailable: null

# Releases of the same Quorate cluster share a group. Their pods prefer different nodes.
group: quorate

# A gateway for etcd clients in pods of its own. For one in an application's pod, see config/helm/sidecar.yaml.
gateway:
  enabled: false
  replicas: 1
  # The ID of its client. Default: the one that the replicas name for its keys.
  clientId: null
  # An existing Secret with client.key and client-tls.key.
  secret: ""
  # An existing Secret with tls.crt and tls.key. With it, the gateway gets a Service. Without it, the gateway listens on
  # loopback, for `kubectl port-forward`.
  tlsSecret: ""
  # With `tlsSecret`: another Secret, whose ca.crt must have signed the certificates of the clients. Each certificate of
  # that CA can act with your key, so use it for nothing else.
  clientCaSecret: ""
  # An existing Secret whose key `users` is a file of `quorate user`. With it, clients need a password.
  usersSecret: ""
  # With `usersSecret`: clients need no certificate, and you need no `clientCaSecret`.
  passwordsOnly: false
  # The URLs that clients keep when they ask for the members. The certificate must be valid for them.
  # Default: the Service, https://RELEASE-gateway.NAMESPACE.svc:2379. Set this for clients outside Kubernetes.
  advertise: []
  # Further options, e.g. [--consent], or [--tls-client-crl=/etc/quorate/client-ca/ca.crl] for a key of `clientCaSecret`.
  args: []
  resources:
    requests: { cpu: 100m, memory: 512Mi }

# Saves the ledger on a volume of its own. `clientId` and `secret` are as for the gateway. Use your party's client for backups.
ledger:
  enabled: false
  clientId: null
  secret: ""
  # Further options of `quorate ledger follow`, e.g. [--allow-gap].
  args: []
  # The ledger grows with every write, and nothing is ever deleted.
  persistence: { size: 50Gi, storageClass: "" }
  # It needs as much memory as the replica.
  resources:
    requests: { cpu: 100m, memory: 512Mi }

# Saves verified snapshots on a volume of its own, with a client as for the ledger.
snapshots:
  enabled: false
  clientId: null
  secret: ""
  every: 6h
  keep: 8
  args: []
  # Room for `keep` + 1 snapshots, each about as large as the data and the history.
  persistence: { size: 30Gi, storageClass: "" }
  resources:
    requests: { cpu: 100m, memory: 512Mi }

# The health check, for the alert that the cluster has no replica to spare. Use your party's client for monitoring.
monitor:
  enabled: false
  clientId: null
  secret: ""
  resources:
    requests: { cpu: 10m, memory: 64Mi }

podAnnotations: {}
podLabels: {}
priorityClassName: ""
nodeSelector: {}
tolerations: []
# Replaces the replica's preference for different nodes.
affinity: {}
