"""The operator's changes to a pair of sites."""
