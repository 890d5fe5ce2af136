"""`ostraka up`: sets up and runs everything that one machine of a cluster needs."""
