# Metadata of the Helm chart.
apiVersion: v2
name: ostraka
description: An S3-compatible object store with erasure coding.
type: application
version: 0.4.0
appVersion: "0.4.0"
kubeVersion: ">=1.28.0-0"
keywords: [s3, object-storage, erasure-coding, storage]
