"""Runs and maintains the etcd member of a machine."""
