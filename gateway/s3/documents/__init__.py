"""Parsing and rendering of the XML bodies of S3 operations."""
