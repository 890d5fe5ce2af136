"""Server access logging, which records the requests to a bucket as objects in another bucket."""
