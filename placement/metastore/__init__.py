"""The metadata store interface, which follows etcd's semantics, and its implementations."""
