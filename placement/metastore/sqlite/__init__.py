"""The embedded metadata store, which implements the metastore interface on SQLite."""
