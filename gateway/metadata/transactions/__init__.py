"""Building blocks of metadata transactions: retries, locks, deadlines and blob references."""
