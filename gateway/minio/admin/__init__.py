"""MinIO's admin API for users, groups and policies, so that `mc admin` can manage Ostraka's IAM."""
