"""The metadata of a pair of sites: their roles, the records that follow, and the change journal."""
