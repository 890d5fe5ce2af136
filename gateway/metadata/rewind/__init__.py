"""Plans and commits rewinds, which restore a bucket's objects to an earlier state."""
