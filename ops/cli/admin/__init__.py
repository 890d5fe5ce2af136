"""The `ostraka admin` commands."""
