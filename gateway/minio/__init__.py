"""The endpoints and request forms that exist for MinIO's clients and servers."""
