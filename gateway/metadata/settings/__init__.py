"""Settings managed by operators: quotas, remotes and notification destinations."""
