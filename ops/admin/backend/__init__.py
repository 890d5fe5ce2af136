"""The data behind the admin API.

`backend.AdminBackend` computes status and metrics. What differs between `serve` and a cluster is
behind the `deployment.Deployment` interface.
"""
