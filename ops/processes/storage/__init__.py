"""The storage process of `serve`, which owns the drives and the embedded metadata."""
