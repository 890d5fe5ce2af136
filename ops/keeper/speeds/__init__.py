"""Finds the drives and nodes that stay far slower than their peers."""
