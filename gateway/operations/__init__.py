"""The S3 operations. Each has a decoder, a handler, an encoder and an entry in the registry."""
