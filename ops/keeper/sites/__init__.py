"""The jobs of a pair of sites: the primary saves its changes, and the standby copies them."""
