"""The admin API and the services behind it, which `ostraka admin` and the console use."""
