"""The stateless S3 gateway, which turns HTTP requests into shard I/O and metadata commits."""
