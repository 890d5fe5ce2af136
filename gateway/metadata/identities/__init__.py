"""Stored accounts, users, groups, roles and their policies."""
