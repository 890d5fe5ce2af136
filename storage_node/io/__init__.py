"""File system calls, flushing, and the threads that run them."""
