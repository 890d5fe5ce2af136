"""The storage node: drives, shard formats, and the RPC protocol that gateways use to reach them."""
