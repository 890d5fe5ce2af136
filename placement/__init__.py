"""Shard placement, erasure coding, the metadata store, cluster membership and RPC."""
