"""S3 operations on buckets and their configuration."""
