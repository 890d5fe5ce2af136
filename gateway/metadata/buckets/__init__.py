"""Stored buckets and their settings."""
