"""Reads and verifies the shards of blobs."""
