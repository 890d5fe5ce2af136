"""The S3 wire protocol, implemented without I/O."""
