"""The scheduling of background work on each drive."""
