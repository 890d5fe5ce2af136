"""Writes blobs as shards and reads them back."""
