"""HTTP clients for requests to other servers."""
