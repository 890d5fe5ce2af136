"""The background job that verifies every shard regularly."""
