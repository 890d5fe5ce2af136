"""The S3 Control API, which shares the S3 port."""
