"""Rules for reading and writing shards."""
