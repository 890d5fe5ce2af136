"""S3 operations on objects."""
