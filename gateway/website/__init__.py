"""The port that serves buckets as static websites."""
