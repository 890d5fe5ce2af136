# Values of the Ostraka chart. The comment above a value is its documentation: the chart's README.md
# and values.schema.json are generated from this file by `python -m tests.helm.generate`.

# `single`: one pod runs the whole store (`ostraka serve`) over its own volumes. `cluster`: gateways, storage nodes and keepers with their metadata in etcd; needs an image that has these commands.
mode: single
# Replaces the chart's name in the names of objects.
nameOverride: ""
# Replaces the whole prefix of the names of objects.
fullnameOverride: ""
# Added to every object.
commonLabels: {}
# Added to every object.
commonAnnotations: {}

image:
  # Where your registry keeps the image built from the repository's Dockerfile.
  repository: ostraka
  # Empty: the chart's appVersion.
  tag: ""
  # `sha256:…`; goes before the tag.
  digest: ""
  # When the kubelet asks the registry.
  pullPolicy: IfNotPresent
  # Names of secrets with registry credentials, as `[{name: …}]`.
  pullSecrets: []

scheme:
  # Data shards of an object (k). Objects survive the loss of any `parity` drives. A running cluster's scheme is changed by `ostraka admin scheme set`; then set it here, too.
  data: 4
  # Parity shards of an object (m). The disruption budgets are sized from it.
  parity: 2

# Region that clients sign for.
region: us-east-1
# Names under which buckets are virtual hosts (BUCKET.DOMAIN).
domains: []
# Addresses and networks of the proxies before the gateways (the pods of an ingress controller, or the load balancer), such as `10.42.0.0/16`. What they say of a client (Forwarded, X-Forwarded-For, -Proto, -Host, PROXY protocol) counts for policies, logs and links. Name nothing from where clients come themselves.
trustedProxies: []
# Audit log of the store, or of all gateways and keepers: `-` for standard output, or the URL of a webhook. Empty: no audit log.
auditLog: ""

rootCredentials:
  # Secret with the keys `access-key` (3 to 128 letters and digits) and `secret-key` (8 to 128 printable characters). Empty: random ones are made at the first install and kept over upgrades. Other keys in it do not become root's in mode `cluster` (`ops/docs/kubernetes.md`).
  existingSecret: ""

clusterKey:
  # Secret with the key `cluster.key`: 32 random bytes that seal secrets and let processes know each other. Empty: made at the first install, kept over upgrades and after uninstall. Back it up: without it the accounts' secrets are lost.
  existingSecret: ""

tls:
  # HTTPS on the S3 port and on the admin ports of gateways and keepers.
  enabled: false
  # Secret of type kubernetes.io/tls, valid for RELEASE.NAMESPACE.svc and RELEASE-admin.NAMESPACE.svc; with `ca.crt` where the authority is none that everybody trusts.
  existingSecret: ""
  certManager:
    # Have cert-manager issue the certificate.
    enabled: false
    # The issuer: name, kind and group.
    issuerRef: {name: "", kind: ClusterIssuer, group: cert-manager.io}
    # Names beside those of the service, for example of the ingress.
    dnsNames: []
    # How long a certificate is valid.
    duration: 2160h
    # How long before its end it is renewed.
    renewBefore: 720h

service:
  # Kind of the S3 service.
  type: ClusterIP
  # Its port.
  port: 9000
  # Port on every node of Kubernetes, for type NodePort or LoadBalancer; null: any.
  nodePort: null
  # Annotations, for example of a cloud's load balancer.
  annotations: {}
  # Addresses from which a LoadBalancer accepts connections.
  loadBalancerSourceRanges: []
  # `Local` keeps clients' addresses for the access log.
  externalTrafficPolicy: Cluster

ingress:
  # Route S3 through an Ingress. Its controller must neither buffer nor limit bodies.
  enabled: false
  # Ingress class.
  className: ""
  # For ingress-nginx these let large bodies through unbuffered.
  annotations:
    nginx.ingress.kubernetes.io/proxy-body-size: "0"
    nginx.ingress.kubernetes.io/proxy-request-buffering: "off"
    nginx.ingress.kubernetes.io/proxy-buffering: "off"
    nginx.ingress.kubernetes.io/proxy-read-timeout: "600"
  # Host names.
  hosts: []
  # TLS of the ingress, as `[{secretName: …, hosts: [...]}]`.
  tls: []

httpRoute:
  # Route S3 through a Gateway API HTTPRoute.
  enabled: false
  # Gateways to attach to, as in the Gateway API.
  parentRefs: []
  # Host names.
  hostnames: []
  # Annotations.
  annotations: {}

websites:
  # Serve the websites of buckets to browsers (static files, without signatures), on a service RELEASE-websites of their own. The bucket is BUCKET in BUCKET.DOMAIN of `domains`, else the host itself.
  enabled: false
  service:
    # Kind of the service.
    type: ClusterIP
    # Its port.
    port: 80
    # Port on every node of Kubernetes, for type NodePort or LoadBalancer; null: any.
    nodePort: null
    # Annotations, for example of a cloud's load balancer.
    annotations: {}
  ingress:
    # Route websites through an Ingress of their own, of the class `ingress.className`.
    enabled: false
    # Annotations.
    annotations: {}
    # Host names: of buckets, or `*.DOMAIN`.
    hosts: []
    # TLS of the ingress, as `[{secretName: …, hosts: [...]}]`.
    tls: []
  httpRoute:
    # Route websites through a Gateway API HTTPRoute, attached to `httpRoute.parentRefs`.
    enabled: false
    # Host names: of buckets, or `*.DOMAIN`.
    hostnames: []
    # Annotations.
    annotations: {}

# The web console: buckets, objects, settings and drives in a browser, on a service RELEASE-console. In mode `single` the store's pod serves it, in mode `cluster` pods of its own.
console:
  # Have it.
  enabled: false
  # Where browsers reach S3 for downloads and links, like `https://s3.example.org`. Empty: the first host of `ingress`. Without that in mode `single` port 9000 of the console's host, in mode `cluster` the S3 service, which only Kubernetes finds.
  publicEndpoint: ""
  # Mode `cluster`: secret with the key `session.key`: 32 random bytes that seal sessions, the same for all replicas. Empty: made at the first install, kept over upgrades.
  existingSecret: ""
  # Secret with the key `sign-in.json`: an OpenID Connect provider that people sign in with (`--sign-in`). It may hold the client's secret under a key of its own.
  signInSecret: ""
  service:
    # Kind of the service.
    type: ClusterIP
    # Its port.
    port: 9002
    # Port on every node of Kubernetes, for type NodePort or LoadBalancer; null: any.
    nodePort: null
    # Annotations, for example of a cloud's load balancer.
    annotations: {}
  ingress:
    # Route the console through an Ingress of its own, of the class `ingress.className`.
    enabled: false
    # For ingress-nginx these let large uploads through unbuffered.
    annotations:
      nginx.ingress.kubernetes.io/proxy-body-size: "0"
      nginx.ingress.kubernetes.io/proxy-request-buffering: "off"
      nginx.ingress.kubernetes.io/proxy-read-timeout: "600"
    # Host names.
    hosts: []
    # TLS of the ingress, as `[{secretName: …, hosts: [...]}]`. Secret keys are typed into the console: have it.
    tls: []
  httpRoute:
    # Route the console through a Gateway API HTTPRoute, attached to `httpRoute.parentRefs`.
    enabled: false
    # Host names.
    hostnames: []
    # Annotations.
    annotations: {}
  # Consoles, in mode `cluster`, as all that follows.
  replicas: 1
  # How a node or zone that has more consoles than others is treated.
  spread: {host: ScheduleAnyway, zone: ScheduleAnyway}
  # Requests and limits.
  resources:
    requests: {cpu: 50m, memory: 128Mi}
    limits: {memory: 512Mi}
  # Node labels that the pods need.
  nodeSelector: {}
  # Taints that they bear.
  tolerations: []
  # Affinity, as in a pod.
  affinity: {}
  # Priority class.
  priorityClassName: ""
  # Annotations of the pods.
  podAnnotations: {}
  # Labels of the pods.
  podLabels: {}
  # Arguments added to the command.
  extraArgs: []

# Mode `single`: the whole store in one pod.
store:
  # Gateway processes; null: one a core of the machine.
  workers: 2
  metadata:
    # Size of the volume for metadata, keys and credentials. It is not erasure-coded: choose a class that you trust.
    size: 10Gi
    # Its class; empty: the cluster's default.
    storageClass: ""
  drives:
    # Volumes, one a drive; at least `data + parity` for the full scheme.
    count: 6
    # Size of each.
    size: 100Gi
    # Their class; empty: the cluster's default.
    storageClass: ""
  # Requests and limits.
  resources:
    requests: {cpu: "1", memory: 1Gi}
    limits: {memory: 4Gi}
  # How long a pod may take to drain and stop: four kinds of processes one after the other, up to 30 s each.
  terminationGracePeriodSeconds: 150
  # Node labels that the pod needs.
  nodeSelector: {}
  # Taints that it bears.
  tolerations: []
  # Affinity, as in a pod.
  affinity: {}
  # Priority class.
  priorityClassName: ""
  # Annotations of the pod.
  podAnnotations: {}
  # Labels of the pod.
  podLabels: {}
  # Environment variables.
  extraEnv: []
  # Volumes.
  extraVolumes: []
  # Mounts in the main container.
  extraVolumeMounts: []
  # Containers beside the main one.
  sidecars: []
  # Containers before it.
  initContainers: []
  # Arguments added to the command.
  extraArgs: []

# Mode `cluster`: S3 gateways, which hold no state.
gateway:
  # Gateways, where autoscaling is off.
  replicas: 2
  # Gateway processes a pod.
  workers: 2
  autoscaling:
    # Scale by CPU.
    enabled: false
    # Least gateways.
    minReplicas: 2
    # Most gateways.
    maxReplicas: 8
    # Share of the requested CPU that is aimed at.
    targetCPUUtilizationPercentage: 70
  # How a node or zone that has more gateways than others is treated: ScheduleAnyway or DoNotSchedule.
  spread: {host: ScheduleAnyway, zone: ScheduleAnyway}
  # Requests and limits.
  resources:
    requests: {cpu: "1", memory: 512Mi}
    limits: {memory: 2Gi}
  # Seconds between the start of termination and SIGTERM: load balancers take the gateway out.
  preStopSleepSeconds: 10
  # How long a pod may take to drain and stop; transfers that are longer are cut.
  terminationGracePeriodSeconds: 90
  # Node labels that the pods need.
  nodeSelector: {}
  # Taints that they bear.
  tolerations: []
  # Affinity, as in a pod.
  affinity: {}
  # Priority class.
  priorityClassName: ""
  # Annotations of the pods.
  podAnnotations: {}
  # Labels of the pods.
  podLabels: {}
  # Environment variables.
  extraEnv: []
  # Volumes.
  extraVolumes: []
  # Mounts in the main container.
  extraVolumeMounts: []
  # Containers beside the main one.
  sidecars: []
  # Containers before it.
  initContainers: []
  # Arguments added to the command.
  extraArgs: []

# Mode `cluster`: storage nodes, each with its drives.
node:
  # Nodes: at most as many as there are machines for them.
  replicas: 6
  drives:
    # Volumes a node, one a drive.
    count: 2
    # Size of each.
    size: 100Gi
    # Their class; local disks are best. Empty: the cluster's default.
    storageClass: ""
  # Port for gateways, keepers and other nodes.
  port: 9100
  # Most nodes that a voluntary disruption may take at once. null: from `scheme.parity`, one failure left in reserve where it allows that.
  maxUnavailable: null
  zone:
    # Where the failure domain of a node's drives comes from. `nodeLabel`: an init container reads the label of the Kubernetes node (it may get nodes, nothing else). `podLabel`: Kubernetes 1.35 and newer copy the node's topology labels to the pod. `fixed`: `value`.
    from: nodeLabel
    # The label.
    label: topology.kubernetes.io/zone
    # For `fixed`.
    value: ""
  tls:
    # TLS on the wire to the nodes. Without it the wire is authenticated by the cluster key, but not encrypted.
    enabled: false
    # Have cert-manager issue the certificate from a CA of the release's own.
    certManager: true
    # Or a secret with `ca.crt`, `tls.crt`, `tls.key`, valid for *.RELEASE-node.NAMESPACE.svc.
    secret: ""
  # How a node or zone that has more storage nodes than others is treated: DoNotSchedule or ScheduleAnyway.
  spread: {host: DoNotSchedule, zone: ScheduleAnyway}
  # Requests and limits.
  resources:
    requests: {cpu: 500m, memory: 1Gi}
    limits: {memory: 4Gi}
  # Seconds between the start of termination and SIGTERM.
  preStopSleepSeconds: 5
  # How long a pod may take to finish what it has begun.
  terminationGracePeriodSeconds: 120
  # Node labels that the pods need.
  nodeSelector: {}
  # Taints that they bear.
  tolerations: []
  # Affinity, as in a pod.
  affinity: {}
  # Priority class.
  priorityClassName: ""
  # Annotations of the pods.
  podAnnotations: {}
  # Labels of the pods.
  podLabels: {}
  # Environment variables.
  extraEnv: []
  # Volumes.
  extraVolumes: []
  # Mounts in the main container.
  extraVolumeMounts: []
  # Containers beside the main one.
  sidecars: []
  # Containers before it.
  initContainers: []
  # Arguments added to the command.
  extraArgs: []

# Mode `cluster`: keepers: repair, rebalance, garbage. Each duty has one leader; the second keeper stands by.
keeper:
  # Keepers.
  replicas: 2
  # How long a drive or node may be away before its shards are rebuilt elsewhere. Longer than a machine takes to restart.
  graceSeconds: 600
  # How a node or zone that has more keepers than others is treated.
  spread: {host: ScheduleAnyway, zone: ScheduleAnyway}
  # Requests and limits.
  resources:
    requests: {cpu: 250m, memory: 512Mi}
    limits: {memory: 2Gi}
  # How long a pod may take to finish what it has begun.
  terminationGracePeriodSeconds: 60
  # Node labels that the pods need.
  nodeSelector: {}
  # Taints that they bear.
  tolerations: []
  # Affinity, as in a pod.
  affinity: {}
  # Priority class.
  priorityClassName: ""
  # Annotations of the pods.
  podAnnotations: {}
  # Labels of the pods.
  podLabels: {}
  # Environment variables.
  extraEnv: []
  # Volumes.
  extraVolumes: []
  # Mounts in the main container.
  extraVolumeMounts: []
  # Containers beside the main one.
  sidecars: []
  # Containers before it.
  initContainers: []
  # Arguments added to the command.
  extraArgs: []

# Mode `cluster`: the metadata store.
etcd:
  # Run etcd with the chart.
  bundled: true
  # URLs of an etcd of your own, where `bundled` is off.
  externalEndpoints: []
  # Secret with `ca.crt`, `tls.crt` and `tls.key` for the external etcd; empty: no TLS.
  externalTLSSecret: ""
  image:
    # etcd's image. It needs no shell.
    repository: quay.io/coreos/etcd
    # Its version: 3.5.28, 3.6.9 or newer.
    tag: v3.6.14
    # When the kubelet asks the registry.
    pullPolicy: IfNotPresent
  # Members: 1, 3 or 5. More of them join the running cluster; fewer need a word to it first (`ops/docs/kubernetes.md`).
  replicas: 3
  # Most bytes of the database (8 GiB is etcd's own advice); the headroom alert looks at it.
  quotaBytes: 8589934592
  # How long old revisions are kept.
  compactionRetention: 1h
  # Size of a member's volume: the quota, as much again for a snapshot, and the log.
  size: 20Gi
  # Class of its volume: the latency of a flush here is the latency of every write. Empty: the default.
  storageClass: ""
  # How a node or zone that has more members than others is treated.
  spread: {host: DoNotSchedule, zone: ScheduleAnyway}
  # Requests and limits.
  resources:
    requests: {cpu: 500m, memory: 2Gi}
    limits: {memory: 10Gi}
  # Node labels that the pods need.
  nodeSelector: {}
  # Taints that they bear.
  tolerations: []
  # Affinity, as in a pod.
  affinity: {}
  # Priority class.
  priorityClassName: ""
  # Annotations of the pods.
  podAnnotations: {}
  # Labels of the pods.
  podLabels: {}
  tls:
    # TLS with client certificates between members and to clients.
    enabled: false
    # Have cert-manager issue the certificates from a CA of the release's own. Off: the two secrets below.
    certManager: true
    # Secret with `ca.crt`, `tls.crt`, `tls.key` of the members.
    serverSecret: ""
    # Secret with `ca.crt`, `tls.crt`, `tls.key` of Ostraka as etcd's client.
    clientSecret: ""
  snapshots:
    # Save a snapshot of the metadata regularly.
    enabled: true
    # When, as cron.
    schedule: "17 * * * *"
    # How many are kept; fewer where the volume has no room for them.
    keep: 48
    # Size of the volume for them.
    size: 50Gi
    # Class of this volume; empty: the default.
    storageClass: ""

provisioning:
  # A job after each install and upgrade makes what is missing of the lists below and sets the policies that they name; it removes nothing: no user, key, policy or membership that the lists no longer name.
  enabled: false
  # Accounts, as `[{name: …, email: …, existingSecret: …}]`. The secret holds `access-key` and `secret-key`; without one random keys are made in the secret RELEASE-account-NAME.
  accounts: []
  # Buckets, as `[{name: …, account: …, versioning: true, policy: {…}}]`. Without account root owns it; policy is a bucket policy document.
  buckets: []
  # Groups of IAM, as `[{name: …, account: …, policies: {NAME: {…}}}]`. Without account they are in the store's root account; policies are inline policy documents by name.
  groups: []
  # Users of IAM, as `[{name: …, account: …, existingSecret: …, policies: {NAME: {…}}, groups: [...]}]`, groups being some of the list above. The secret holds `access-key` and `secret-key`; without one random keys are made in the secret RELEASE-user-NAME, or RELEASE-user-ACCOUNT.NAME. Another key in the secret becomes the user's second (two at most); the first goes on until you delete it.
  users: []
  # How long the job waits for the store.
  waitSeconds: 600

monitoring:
  # Annotations on pods for Prometheus without its operator.
  scrapeAnnotations: true
  serviceMonitor:
    # A ServiceMonitor of the Prometheus operator.
    enabled: false
    # How often.
    interval: 30s
    # With a certificate of your own whose secret has `ca.crt`: Prometheus trusts that. Certificates of cert-manager are trusted so anyway.
    caFromSecret: false
    # Labels by which your Prometheus selects it.
    labels: {}
  rules:
    # The alert rules as a PrometheusRule.
    enabled: false
    # Labels by which your Prometheus selects it.
    labels: {}
    # Where the runbooks are read, without the last slash; the alert's page is appended.
    runbookUrl: ""
  dashboards:
    # The Grafana dashboards as ConfigMaps for its sidecar.
    enabled: false
    # Label and value that the sidecar looks for.
    labels: {grafana_dashboard: "1"}
    # Annotations, for example the folder.
    annotations: {}

networkPolicy:
  # Let only those talk to a process who need to.
  enabled: true
  # Who may use S3, as a list of peers of a NetworkPolicy; empty: everybody.
  s3From: []
  # Who may look at websites, as a list of peers; empty: everybody.
  websitesFrom: []
  # Who may use the console, as a list of peers; empty: everybody.
  consoleFrom: []
  # Who may use the admin port (metrics, health; its API asks for root's signature), as a list of peers; empty: the namespace's pods. Kubelets always may.
  adminFrom: []

serviceAccount:
  # Make service accounts. None of them can do anything, save that of the storage nodes with `node.zone.from: nodeLabel`.
  create: true
  # Name of an existing account, where `create` is off.
  name: ""
  # Annotations.
  annotations: {}

podSecurity:
  # User of every container.
  runAsUser: 10001
  # Group of every container.
  runAsGroup: 10001
  # Group of the volumes' files.
  fsGroup: 10001

# `helm test`: writes, reads and deletes an object.
tests:
  # Have it.
  enabled: true

# Further objects, rendered as templates.
extraObjects: []
