"""The keeper's background jobs, such as repair, garbage collection, lifecycle and replication."""
