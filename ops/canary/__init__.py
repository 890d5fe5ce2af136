"""The canary: writes, reads and deletes a hidden object every few seconds, for the health check."""
