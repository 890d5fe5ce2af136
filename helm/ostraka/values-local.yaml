# A small store for trying Ostraka on a local cluster: one pod, 7 GiB of volumes and one bucket.
# `make kube-local` builds and loads the image, and installs the chart with these values.
image:
  repository: localhost/ostraka
  # An image that was not loaded must fail, and not come from a registry.
  pullPolicy: Never
store:
  workers: 1
  maxUnavailable: 1
  metadata: {size: 1Gi}
  drives: {size: 1Gi}
  resources:
    requests: {cpu: 100m, memory: 512Mi}
provisioning:
  enabled: true
  buckets: [{name: potsherds}]
