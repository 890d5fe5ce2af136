"""Parsing, validation and evaluation of access policies, without I/O."""
