"""Finds out what the source of an import holds, and what it does not reveal."""
