"""`ostraka admin` commands for routine maintenance."""
