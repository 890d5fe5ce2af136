"""Background jobs that reclaim the space of deleted data and orphans."""
