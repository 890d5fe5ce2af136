"""Background jobs for bucket features: lifecycle, accounting and S3 Inventory."""
