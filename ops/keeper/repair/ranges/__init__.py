"""Repair by ranges of partitions, which are shared among all keepers."""
