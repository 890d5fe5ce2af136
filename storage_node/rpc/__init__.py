"""The RPC protocol of storage nodes, with its server and clients."""
