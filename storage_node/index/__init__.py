"""The index that maps the shards of a drive to their locations."""
