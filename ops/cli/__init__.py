"""The `ostraka` command line."""
