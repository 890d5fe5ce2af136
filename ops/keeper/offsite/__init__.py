"""Keeps a copy of the whole store in a bucket at an S3 provider, and restores it."""
