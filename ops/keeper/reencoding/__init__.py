"""Stores existing objects with another scheme, drive class or compression."""
