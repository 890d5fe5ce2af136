"""Adaptive windows: how many requests a job keeps in flight to one receiver (decision 0100)."""
