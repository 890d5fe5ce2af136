"""The log of the embedded metadata, stored on the drives of one machine."""
