"""Multipart uploads: their records and the transactions that change them."""
