"""S3 multipart upload operations."""
