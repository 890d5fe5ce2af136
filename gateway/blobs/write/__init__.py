"""Receives blobs, stores their shards, and commits them."""
