"""Generates the reference of S3 operations: `python -m ops.operations_table`."""
