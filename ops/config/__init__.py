"""Validated settings of the commands and processes."""
