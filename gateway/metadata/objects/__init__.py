"""Records of objects and versions, and the transactions that change them."""
