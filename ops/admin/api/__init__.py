"""The HTTP API of the admin port."""
