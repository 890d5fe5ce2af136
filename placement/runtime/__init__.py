"""Process-level services: clock, TLS, memory allocator and task scheduling."""
