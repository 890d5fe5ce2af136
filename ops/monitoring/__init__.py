"""Prometheus metrics of stores, nodes and drives."""
