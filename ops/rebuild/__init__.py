"""Rebuilds lost metadata from the drives or from a backup, and migrates metadata to etcd."""
