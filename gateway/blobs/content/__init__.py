"""What blobs contain: compressed data, encrypted data and part tables."""
