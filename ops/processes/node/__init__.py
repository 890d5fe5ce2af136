"""The storage node process of a cluster."""
