"""Translates MinIO's policies into documents that have the same meaning under AWS's rules."""
