"""The relays of a large gateway, which its workers share (decision 0101)."""
