"""S3 operations of multipart uploads."""
