"""The IAM and STS query APIs, served on the S3 port."""
