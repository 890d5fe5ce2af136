"""Moves a cluster's metadata from etcd to PostgreSQL. The active metadata writer does the work."""
