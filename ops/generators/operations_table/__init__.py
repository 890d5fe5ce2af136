"""Generates the reference of S3 operations: `python -m ops.generators.operations_table`."""
