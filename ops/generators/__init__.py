"""Generators of the reference pages and of the manual's site. They run from a checkout."""
