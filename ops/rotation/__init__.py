"""Replaces the root keys, the cluster key and the CA of a running store, and locks machines out."""
