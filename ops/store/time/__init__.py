"""The store's time, which a jump of a machine's clock does not move. See ops/docs/time.md."""
