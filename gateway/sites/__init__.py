"""The protocol between a primary site and its standby, which runs on their S3 ports."""
