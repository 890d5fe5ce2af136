"""The configuration with which `make docs` builds the Markdown pages into a site."""
