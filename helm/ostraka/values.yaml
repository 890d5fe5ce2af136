# Default values of the Ostraka chart. The comment above each value is its documentation:
# `python -m tests.helm.generate` builds README.md and values.schema.json from this file.

# Deployment mode. `single` runs the whole store (`ostraka serve`) in one pod with its own volumes.
# `cluster` runs gateways, storage nodes and keepers, with the metadata in etcd.
mode: single
# Replacement for the chart's name in resource names.
nameOverride: ""
# Replacement for the whole prefix of resource names.
fullnameOverride: ""
# Labels added to every resource.
commonLabels: {}
# Annotations added to every resource.
commonAnnotations: {}

image:
  # Repository of the image that you built from the project's Dockerfile.
  repository: ostraka
  # Image tag. If empty, the chart's appVersion is used.
  tag: ""
  # Image digest (`sha256:…`). It takes precedence over the tag.
  digest: ""
  # Image pull policy.
  pullPolicy: IfNotPresent
  # Secrets with registry credentials, as `[{name: …}]`.
  pullSecrets: []

scheme:
  # Number of data shards per object (k). To change the scheme of a running cluster, run `ostraka
  # admin scheme set` and then update the values here.
  data: 4
  # Number of parity shards per object (m). Objects survive the loss of any m drives. The disruption
  # budgets are computed from this number.
  parity: 2

# Region that clients use in their signatures.
region: us-east-1
# Accept signatures and new buckets for any region, including `auto` and none, as MinIO does by
# default. Buckets still belong to `region`.
anyRegion: false
# How long new buckets keep history, such as `7d`, so that they can be rewound and undeleted. `"off"`
# turns that off, and an empty value leaves the store's setting as it is.
defaultKeep: ""
# Domains under which buckets are addressed as virtual hosts (BUCKET.DOMAIN).
domains: []
# Addresses or networks of the proxies in front of the gateways (ingress controller pods or a load
# balancer), such as `10.42.0.0/16`. Ostraka trusts their Forwarded, X-Forwarded-For,
# X-Forwarded-Proto and X-Forwarded-Host headers and their PROXY protocol for policies, logs and
# links. Do not list networks from which clients connect directly.
trustedProxies: []
# Destination of the audit log of the store, or of all gateways and keepers: `-` for standard
# output, or a webhook URL. If empty, there is no audit log.
auditLog: ""

rootCredentials:
  # Secret with root's `access-key` (3 to 128 letters, digits, _+.@-) and `secret-key` (8 to 128
  # printable characters). If empty, a job generates random credentials once, and no upgrade or
  # sync changes them. In mode `cluster` or after a rotation, editing the secret does not change root's
  # credentials (see `ops/docs/kubernetes.md`).
  existingSecret: ""

clusterKey:
  # Secret with the key `cluster.key`: 32 random bytes that encrypt stored secrets and authenticate
  # the processes to each other. If empty, a key is generated once, while all volumes are blank, and
  # kept after uninstall. Back it up, because the accounts' secrets are lost without it. In
  # mode `single`, an existing store keeps its key: the chart copies it into its own secret, and a
  # secret named here must hold that key.
  existingSecret: ""

tls:
  # Serve HTTPS on the S3 port and on the admin ports of gateways and keepers.
  enabled: false
  # Secret of type kubernetes.io/tls, valid for RELEASE.NAMESPACE.svc and
  # RELEASE-admin.NAMESPACE.svc. Include `ca.crt` if the CA is not publicly trusted.
  existingSecret: ""
  certManager:
    # Issue the certificate with cert-manager.
    enabled: false
    # Name, kind and group of the issuer.
    issuerRef: {name: "", kind: ClusterIssuer, group: cert-manager.io}
    # DNS names in addition to those of the services, such as the ingress hosts.
    dnsNames: []
    # Lifetime of the certificate.
    duration: 2160h
    # How long before its expiry the certificate is renewed.
    renewBefore: 720h

service:
  # Type of the S3 service.
  type: ClusterIP
  # Port of the S3 service.
  port: 9000
  # Node port, for type NodePort or LoadBalancer. If null, Kubernetes chooses one.
  nodePort: null
  # Service annotations, for example for a cloud load balancer.
  annotations: {}
  # Networks from which a LoadBalancer service accepts connections.
  loadBalancerSourceRanges: []
  # External traffic policy. `Local` preserves client addresses for the access log.
  externalTrafficPolicy: Cluster
  # IP family policy of the services for S3, websites and the console, such as `PreferDualStack`. If
  # empty, they have only the cluster's primary family.
  ipFamilyPolicy: ""

ingress:
  # Route S3 through an Ingress. Its controller must not buffer bodies or limit their size.
  enabled: false
  # Ingress class.
  className: ""
  # Ingress annotations. The defaults make ingress-nginx pass large bodies without buffering.
  annotations:
    nginx.ingress.kubernetes.io/proxy-body-size: "0"
    nginx.ingress.kubernetes.io/proxy-request-buffering: "off"
    nginx.ingress.kubernetes.io/proxy-buffering: "off"
    nginx.ingress.kubernetes.io/proxy-read-timeout: "600"
  # Host names of the Ingress.
  hosts: []
  # TLS settings of the Ingress, as `[{secretName: …, hosts: [...]}]`.
  tls: []

httpRoute:
  # Route S3 through a Gateway API HTTPRoute.
  enabled: false
  # Gateway API gateways that the routes attach to.
  parentRefs: []
  # Host names of the HTTPRoute.
  hostnames: []
  # HTTPRoute annotations.
  annotations: {}

websites:
  # Serve buckets as static websites, without signatures, on a separate service RELEASE-websites.
  # For a host BUCKET.DOMAIN with DOMAIN in `domains`, the bucket is BUCKET. For any other host, the
  # bucket name is the whole host name.
  enabled: false
  service:
    # Service type.
    type: ClusterIP
    # Service port.
    port: 80
    # Node port, for type NodePort or LoadBalancer. If null, Kubernetes chooses one.
    nodePort: null
    # Service annotations, for example for a cloud load balancer.
    annotations: {}
  ingress:
    # Route websites through a separate Ingress of class `ingress.className`.
    enabled: false
    # Ingress annotations.
    annotations: {}
    # Host names of the Ingress: one per bucket, or `*.DOMAIN`.
    hosts: []
    # TLS settings of the Ingress, as `[{secretName: …, hosts: [...]}]`.
    tls: []
  httpRoute:
    # Route websites through a Gateway API HTTPRoute, attached to `httpRoute.parentRefs`.
    enabled: false
    # Host names of the HTTPRoute: one per bucket, or `*.DOMAIN`.
    hostnames: []
    # HTTPRoute annotations.
    annotations: {}

# The web console for buckets, objects, settings and drives, on the service RELEASE-console. In mode
# `single` it runs in the store's pod. In mode `cluster` it has its own pods.
console:
  # Run the web console.
  enabled: false
  # S3 URL that browsers use for downloads and links, such as `https://s3.example.org`. If empty,
  # the first host of `ingress` is used. Without an ingress, mode `single` uses port 9000 of the
  # console's host, and mode `cluster` uses the S3 service, which resolves only inside Kubernetes.
  publicEndpoint: ""
  # In mode `cluster`, secret with the key `session.key`: 32 random bytes with which all replicas
  # encrypt sessions. If empty, a key is generated at the first install and kept across upgrades.
  existingSecret: ""
  # Secret with the key `sign-in.json`, which configures an OpenID Connect provider for signing in
  # (`--sign-in`). It may hold the client secret under a separate key.
  signInSecret: ""
  service:
    # Service type.
    type: ClusterIP
    # Service port.
    port: 9002
    # Node port, for type NodePort or LoadBalancer. If null, Kubernetes chooses one.
    nodePort: null
    # Service annotations, for example for a cloud load balancer.
    annotations: {}
  ingress:
    # Route the console through a separate Ingress of class `ingress.className`.
    enabled: false
    # Ingress annotations. The defaults make ingress-nginx pass large uploads without buffering.
    annotations:
      nginx.ingress.kubernetes.io/proxy-body-size: "0"
      nginx.ingress.kubernetes.io/proxy-request-buffering: "off"
      nginx.ingress.kubernetes.io/proxy-read-timeout: "600"
    # Host names of the Ingress.
    hosts: []
    # TLS settings of the Ingress, as `[{secretName: …, hosts: [...]}]`. Set this, because users
    # enter secret keys in the console.
    tls: []
  httpRoute:
    # Route the console through a Gateway API HTTPRoute, attached to `httpRoute.parentRefs`.
    enabled: false
    # Host names of the HTTPRoute.
    hostnames: []
    # HTTPRoute annotations.
    annotations: {}
  # Number of console pods. This and the following console values apply only in mode `cluster`.
  replicas: 1
  # What the scheduler does if it cannot spread the pods evenly over hosts or zones: ScheduleAnyway
  # or DoNotSchedule.
  spread: {host: ScheduleAnyway, zone: ScheduleAnyway}
  # Resource requests and limits.
  resources:
    requests: {cpu: 50m, memory: 128Mi}
    limits: {memory: 512Mi}
  # Node selector of the pods.
  nodeSelector: {}
  # Tolerations of the pods.
  tolerations: []
  # Affinity rules of the pods.
  affinity: {}
  # Priority class of the pods.
  priorityClassName: ""
  # Pod annotations.
  podAnnotations: {}
  # Pod labels.
  podLabels: {}
  # Additional command-line arguments.
  extraArgs: []

# The COSI driver, which gives applications buckets and credentials for their BucketClaims and
# BucketAccesses. Install COSI's controller first; see ops/docs/cosi.md.
cosi:
  # Run the driver, and create a BucketClass and two BucketAccessClasses.
  enabled: false
  # Name of the driver, which must be unique in the Kubernetes cluster. Buckets and users are marked
  # with it, so do not change it later. If empty, it is RELEASE.NAMESPACE.
  driverName: ""
  # Name of the BucketClass and of the BucketAccessClass. The class for read-only access has the
  # suffix `-read-only`. If empty, the prefix of resource names is used.
  className: ""
  # What happens to a bucket when its claim is deleted: Retain or Delete.
  deletionPolicy: Retain
  # Parameters of the BucketClass, such as `{versioning: true, quota: 50Gi}`.
  parameters: {}
  # S3 URL that applications get, such as `https://s3.example.org`. If empty, it is the S3 service.
  publicEndpoint: ""
  # Resource requests and limits of the driver.
  resources:
    requests: {cpu: 20m, memory: 128Mi}
    limits: {memory: 512Mi}
  sidecar:
    image:
      # Image of the COSI project's sidecar, which calls the driver.
      repository: registry.k8s.io/sig-storage/objectstorage-sidecar
      # Tag of that image. It must implement the API v1alpha1.
      tag: v0.2.2
    # Resource requests and limits of the sidecar.
    resources:
      requests: {cpu: 10m, memory: 32Mi}
      limits: {memory: 256Mi}
  # Node selector of the pod.
  nodeSelector: {}
  # Tolerations of the pod.
  tolerations: []
  # Affinity rules of the pod.
  affinity: {}
  # Priority class of the pod.
  priorityClassName: ""
  # Pod annotations.
  podAnnotations: {}
  # Pod labels.
  podLabels: {}
# In mode `single`, the pod that runs the whole store.
store:
  # Number of gateway worker processes. If null, there is one per core of the machine.
  workers: 2
  # Disruption budget of the pod. With 0, a drain of its machine waits for you, which fails the
  # automatic upgrades of managed node pools. With 1, the store is down while the pod moves.
  maxUnavailable: 0
  metadata:
    # Size of the metadata volume. If this volume is lost, the store restores it from the drives.
    size: 10Gi
    # Storage class of the metadata volume. If empty, the default class is used.
    storageClass: ""
  drives:
    # Number of drives, each with its own volume. It must be at least `scheme.data + scheme.parity`.
    count: 6
    # Size of each drive's volume.
    size: 100Gi
    # Storage class of the drives. If empty, the default class is used.
    storageClass: ""
  # Resource requests and limits.
  resources:
    requests: {cpu: "1", memory: 1Gi}
    limits: {memory: 4Gi}
  # Seconds that the pod has to drain and stop. Its four kinds of processes stop one after the
  # other, and each may take 30 seconds.
  terminationGracePeriodSeconds: 150
  # Node selector of the pods.
  nodeSelector: {}
  # Tolerations of the pods.
  tolerations: []
  # Affinity rules of the pods.
  affinity: {}
  # Priority class of the pods.
  priorityClassName: ""
  # Pod annotations.
  podAnnotations: {}
  # Pod labels.
  podLabels: {}
  # Additional environment variables.
  extraEnv: []
  # Additional volumes.
  extraVolumes: []
  # Additional volume mounts of the main container.
  extraVolumeMounts: []
  # Additional containers that run next to the main container.
  sidecars: []
  # Additional init containers.
  initContainers: []
  # Additional command-line arguments.
  extraArgs: []

# In mode `cluster`, the stateless S3 gateways.
gateway:
  # Number of gateway pods if autoscaling is disabled.
  replicas: 2
  # Number of worker processes per pod.
  workers: 2
  autoscaling:
    # Scale the gateways by CPU utilization.
    enabled: false
    # Minimum number of gateway pods.
    minReplicas: 2
    # Maximum number of gateway pods.
    maxReplicas: 8
    # Target CPU utilization, as a percentage of the requested CPU.
    targetCPUUtilizationPercentage: 70
  # What the scheduler does if it cannot spread the pods evenly over hosts or zones: ScheduleAnyway
  # or DoNotSchedule.
  spread: {host: ScheduleAnyway, zone: ScheduleAnyway}
  # Resource requests and limits.
  resources:
    requests: {cpu: "1", memory: 512Mi}
    limits: {memory: 2Gi}
  # Seconds that a stopping gateway keeps its port open, during which load balancers remove the
  # gateway.
  preStopSleepSeconds: 10
  # Seconds that a pod has to drain and stop. Transfers that take longer are aborted.
  terminationGracePeriodSeconds: 90
  # Node selector of the pods.
  nodeSelector: {}
  # Tolerations of the pods.
  tolerations: []
  # Affinity rules of the pods.
  affinity: {}
  # Priority class of the pods.
  priorityClassName: ""
  # Pod annotations.
  podAnnotations: {}
  # Pod labels.
  podLabels: {}
  # Additional environment variables.
  extraEnv: []
  # Additional volumes.
  extraVolumes: []
  # Additional volume mounts of the main container.
  extraVolumeMounts: []
  # Additional containers that run next to the main container.
  sidecars: []
  # Additional init containers.
  initContainers: []
  # Additional command-line arguments.
  extraArgs: []

# In mode `cluster`, the storage nodes and their drives.
node:
  # Number of storage nodes. Each should have its own machine.
  replicas: 6
  # Number of machines for the storage nodes. While fewer exist, a pod waits instead of sharing a
  # machine. If null, Helm counts the machines. `helm template` and Argo CD cannot, so set
  # this with them. 1 allows any number.
  machines: null
  drives:
    # Number of drives per storage node, each with its own volume.
    count: 2
    # Size of each drive's volume.
    size: 100Gi
    # Storage class of the drives. If empty, the default class is used. Local disks are fastest, but
    # do not use them in a managed node pool: its upgrades erase one machine after the other.
    storageClass: ""
  # Port on which gateways, keepers and other nodes reach a storage node.
  port: 9100
  # Maximum number of storage nodes that voluntary disruptions may stop at once. If null, it is 1,
  # or 0 if the scheme survives no node's failure. With a `fixed` zone, it is computed from
  # `scheme.parity`, leaving room for one unplanned failure where possible.
  maxUnavailable: null
  zone:
    # Source of a storage node's zone. With `nodeLabel`, an init container reads the label of the
    # Kubernetes node; its only permission is to get nodes. `podLabel` uses the topology labels that
    # Kubernetes 1.35 and later copy from the node to the pod. `fixed` uses `node.zone.value`.
    from: nodeLabel
    # Label that contains the zone.
    label: topology.kubernetes.io/zone
    # Zone name, if `node.zone.from` is `fixed`.
    value: ""
  tls:
    # Use TLS for connections to the storage nodes. Without TLS, connections are authenticated with
    # the cluster key but not encrypted.
    enabled: false
    # Issue the certificate with cert-manager, from a CA that belongs to this release.
    certManager: true
    # Without cert-manager, a secret with `ca.crt`, `tls.crt` and `tls.key`, valid for
    # `*.RELEASE-node.NAMESPACE.svc`.
    secret: ""
  # What the scheduler does if it cannot spread the pods evenly over hosts or zones: ScheduleAnyway
  # or DoNotSchedule.
  spread: {host: DoNotSchedule, zone: ScheduleAnyway}
  # Resource requests and limits.
  resources:
    requests: {cpu: 500m, memory: 1Gi}
    limits: {memory: 4Gi}
  # Seconds between the start of termination and SIGTERM.
  preStopSleepSeconds: 0
  # The longest time that a pod may take to stop. It usually needs a few seconds, but keeps serving
  # while stopping would fail requests, for example while another storage node restarts.
  terminationGracePeriodSeconds: 600
  # Node selector of the pods.
  nodeSelector: {}
  # Tolerations of the pods.
  tolerations: []
  # Affinity rules of the pods.
  affinity: {}
  # Priority class of the pods.
  priorityClassName: ""
  # Pod annotations.
  podAnnotations: {}
  # Pod labels.
  podLabels: {}
  # Additional environment variables.
  extraEnv: []
  # Additional volumes.
  extraVolumes: []
  # Additional volume mounts of the main container.
  extraVolumeMounts: []
  # Additional containers that run next to the main container.
  sidecars: []
  # Additional init containers.
  initContainers: []
  # Additional command-line arguments.
  extraArgs: []

# In mode `cluster`, the keepers, which run background jobs such as repair, rebalancing and garbage
# collection. All keepers share repair and rebalancing, so more keepers rebuild a drive faster. The
# other jobs have one leader each.
keeper:
  # Number of keeper pods.
  replicas: 2
  # Seconds that a drive or node may be offline before its shards are rebuilt on other drives. This
  # should be longer than a machine takes to restart.
  graceSeconds: 600
  # What the scheduler does if it cannot spread the pods evenly over hosts or zones: ScheduleAnyway
  # or DoNotSchedule.
  spread: {host: ScheduleAnyway, zone: ScheduleAnyway}
  # Resource requests and limits.
  resources:
    requests: {cpu: 250m, memory: 512Mi}
    limits: {memory: 2Gi}
  # Seconds that a pod has to finish its work in progress and stop.
  terminationGracePeriodSeconds: 60
  # Node selector of the pods.
  nodeSelector: {}
  # Tolerations of the pods.
  tolerations: []
  # Affinity rules of the pods.
  affinity: {}
  # Priority class of the pods.
  priorityClassName: ""
  # Pod annotations.
  podAnnotations: {}
  # Pod labels.
  podLabels: {}
  # Additional environment variables.
  extraEnv: []
  # Additional volumes.
  extraVolumes: []
  # Additional volume mounts of the main container.
  extraVolumeMounts: []
  # Additional containers that run next to the main container.
  sidecars: []
  # Additional init containers.
  initContainers: []
  # Additional command-line arguments.
  extraArgs: []

# In mode `cluster`, the metadata store. With `postgresql`, it keeps only the membership.
etcd:
  # Run etcd as part of this release.
  bundled: true
  # URLs of your own etcd, if `etcd.bundled` is false.
  externalEndpoints: []
  # Secret with `ca.crt`, `tls.crt` and `tls.key` for your own etcd. If empty, TLS is not used.
  externalTLSSecret: ""
  image:
    # Repository of the etcd image. The image needs no shell.
    repository: quay.io/coreos/etcd
    # etcd version: at least 3.5.28 in the 3.5 series, or 3.6.9 or later.
    tag: v3.6.14
    # Image pull policy.
    pullPolicy: IfNotPresent
  # Number of members: 1, 3 or 5. Additional members join the running cluster. Before you lower the
  # number, remove the members from etcd (see `ops/docs/kubernetes.md`).
  replicas: 3
  # Number of machines for the members, like `node.machines`.
  machines: null
  # Maximum size of the database in bytes. etcd recommends at most 8 GiB. The alert
  # OstrakaEtcdHeadroom compares the size with this quota.
  quotaBytes: 8589934592
  # How long etcd keeps old revisions.
  compactionRetention: 1h
  # Size of each member's volume. Allow for the quota, the same again for a snapshot, and the log.
  size: 20Gi
  # Storage class of the members' volumes. Every write waits for a flush on these volumes, so choose
  # low latency. If empty, the default class is used.
  storageClass: ""
  # What the scheduler does if it cannot spread the pods evenly over hosts or zones: ScheduleAnyway
  # or DoNotSchedule.
  spread: {host: DoNotSchedule, zone: ScheduleAnyway}
  # Resource requests and limits.
  resources:
    requests: {cpu: 500m, memory: 2Gi}
    limits: {memory: 10Gi}
  # Node selector of the pods.
  nodeSelector: {}
  # Tolerations of the pods.
  tolerations: []
  # Affinity rules of the pods.
  affinity: {}
  # Priority class of the pods.
  priorityClassName: ""
  # Pod annotations.
  podAnnotations: {}
  # Pod labels.
  podLabels: {}
  tls:
    # Use TLS with client certificates between the members and for clients.
    enabled: false
    # Issue the certificates with cert-manager, from a CA that belongs to this release. If false,
    # set `etcd.tls.serverSecret` and `etcd.tls.clientSecret`.
    certManager: true
    # Secret with `ca.crt`, `tls.crt` and `tls.key` for the members.
    serverSecret: ""
    # Secret with `ca.crt`, `tls.crt` and `tls.key` for Ostraka as a client of etcd.
    clientSecret: ""
  snapshots:
    # Save etcd snapshots on a schedule.
    enabled: true
    # Schedule in cron format.
    schedule: "17 * * * *"
    # Number of snapshots to keep. Fewer are kept if the volume runs out of space.
    keep: 48
    # Size of the snapshot volume.
    size: 50Gi
    # Storage class of the snapshot volume. If empty, the default class is used.
    storageClass: ""

# In mode `cluster`, a PostgreSQL database for the records of a cluster that outgrows etcd. The chart
# does not install it; see ops/docs/postgresql.md.
postgresql:
  # Secret with the database's URL, including the password, such as CloudNativePG's CLUSTER-app. If
  # empty, the records are kept in etcd.
  existingSecret: ""
  # Key of the URL in that secret.
  urlKey: uri
  # Secret with the `ca.crt` of the database's certificate, such as CloudNativePG's CLUSTER-ca. If
  # set, connections require TLS and verify the server's name.
  caSecret: ""
  # Allow a database without a synchronous standby. If that server is lost, the records must be
  # rebuilt from the drives.
  singleServer: false
  writer:
    # Port of the metadata writer, which runs in the keeper pods.
    port: 9107
    # With `node.tls.enabled` but without cert-manager, a secret with `tls.crt` and `tls.key` from
    # the nodes' CA, valid for `RELEASE-keeper.NAMESPACE.svc`.
    tlsSecret: ""

provisioning:
  # Run a job after each install and upgrade that creates the accounts, buckets, groups and users
  # listed below and sets their policies. The job never removes a user, key, policy or membership,
  # even if it is no longer listed.
  enabled: false
  # Accounts, as `[{name: …, email: …, existingSecret: …}]`. The secret holds `access-key` and
  # `secret-key`. Without a secret, random credentials are generated in the secret
  # RELEASE-account-NAME.
  accounts: []
  # Buckets, as `[{name: …, account: …, versioning: true, policy: {…}}]`. The account defaults to
  # root. `policy` is a bucket policy document.
  buckets: []
  # IAM groups, as `[{name: …, account: …, policies: {NAME: {…}}}]`. The account defaults to root.
  # `policies` maps names to inline policy documents.
  groups: []
  # IAM users, as `[{name: …, account: …, existingSecret: …, policies: {NAME: {…}}, groups:
  # [...]}]`. The groups must be listed in `provisioning.groups`. The secret holds `access-key` and
  # `secret-key`. Without a secret, random credentials are generated in the secret RELEASE-user-NAME
  # or RELEASE-user-ACCOUNT.NAME. If you change the key in the secret, it is added as the user's
  # second key (two is the limit), and the first stays valid until you delete it.
  users: []
  # Secret with the settings of an LDAP or Active Directory server. Each key is the name of a
  # setting, such as `server_addr` or `lookup_bind_password`. They replace the store's LDAP settings.
  ldapSecret: ""
  # Policies to attach in the directory, as `[{group: DN, policies: [NAME, …]}]`, or with `user` in
  # place of `group`.
  ldapAttachments: []
  # Seconds that the job waits for the store to become ready.
  waitSeconds: 600

upgrade:
  # Run `ostraka admin upgrade finish` once all pods have the new version. Afterwards, the upgrade
  # cannot be undone, not even by `helm rollback`. Set this to false again before the next upgrade.
  finish: false

# The pods of all jobs, including the etcd snapshots and `helm test`.
jobs:
  # Node selector of the pods.
  nodeSelector: {}
  # Tolerations of the pods. If empty, `store.tolerations` or `node.tolerations` is used.
  tolerations: []
  # Affinity rules of the pods.
  affinity: {}
  # Priority class of the pods.
  priorityClassName: ""

monitoring:
  # Add `prometheus.io` annotations to the pods, for a Prometheus without the operator.
  scrapeAnnotations: true
  serviceMonitor:
    # Create a ServiceMonitor for the Prometheus operator.
    enabled: false
    # Scrape interval.
    interval: 30s
    # Make Prometheus trust the `ca.crt` in `tls.existingSecret`. The CA of a certificate from
    # cert-manager is always trusted.
    caFromSecret: false
    # Labels by which your Prometheus selects the ServiceMonitor.
    labels: {}
  rules:
    # Create a PrometheusRule with the alert rules.
    enabled: false
    # Labels by which your Prometheus selects the PrometheusRule.
    labels: {}
    # Base URL of the runbooks, without a trailing slash. Each alert's file name is appended.
    runbookUrl: ""
  dashboards:
    # Create ConfigMaps with the dashboards for Grafana's sidecar.
    enabled: false
    # Labels by which the sidecar selects the ConfigMaps.
    labels: {grafana_dashboard: "1"}
    # ConfigMap annotations, for example to choose a Grafana folder.
    annotations: {}

networkPolicy:
  # Create NetworkPolicies that allow only the connections that each component needs.
  enabled: true
  # NetworkPolicy peers that may reach the S3 port. If empty, everyone may.
  s3From: []
  # NetworkPolicy peers that may reach the websites. If empty, everyone may.
  websitesFrom: []
  # NetworkPolicy peers that may reach the console. If empty, everyone may.
  consoleFrom: []
  # NetworkPolicy peers that may reach the admin port, which serves metrics, health checks and the
  # admin API (the API requires root's signature). Kubelets and the pods of this namespace always
  # may. If empty and scraping is enabled in `monitoring`, so may pods in any namespace whose label
  # `app.kubernetes.io/name` is `prometheus` or `prometheus-agent`.
  adminFrom: []

serviceAccount:
  # Create service accounts. They have no permissions, with these exceptions. The storage nodes may
  # get nodes if `node.zone.from` is `nodeLabel`. The pods with drives may get, create and patch the
  # generated secret with the cluster key, and the job RELEASE-secrets all generated secrets. The
  # COSI driver's account has the permissions that its sidecar needs.
  create: true
  # Name of an existing service account, if `serviceAccount.create` is false.
  name: ""
  # Service account annotations.
  annotations: {}

podSecurity:
  # User ID of every container. On OpenShift, which assigns the IDs, set all three to null.
  runAsUser: 10001
  # Group ID of every container.
  runAsGroup: 10001
  # Group ID that owns the files on the volumes.
  fsGroup: 10001

# The pod for `helm test`, which writes, reads and deletes an object.
tests:
  # Include the test pod.
  enabled: true

# Additional Kubernetes resources, rendered as templates.
extraObjects: []
