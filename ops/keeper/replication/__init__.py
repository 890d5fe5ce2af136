"""Replication of buckets to other S3 stores."""
