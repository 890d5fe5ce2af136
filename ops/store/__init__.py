"""The directory, the drives and the shared clients of a store."""
