"""Compresses and encrypts the contents of blobs, and encodes part tables."""
