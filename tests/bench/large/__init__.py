"""Compares large stores with small ones: `make bench ARGS=large`."""
