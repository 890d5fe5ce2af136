"""Information about the current process and the limits of its host."""
