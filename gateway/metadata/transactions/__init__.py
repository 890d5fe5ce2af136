"""Building blocks of metadata transactions: retries, locks, write windows and blob groups."""
