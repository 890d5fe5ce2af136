"""`ostraka import`: copies buckets, objects and identities from another S3 store."""
