"""Background jobs that verify shards, rebuild them and move them."""
