"""The HTTP/1.1 server of the S3 port: connections, parsing, admission control and logs."""
