"""The history of a store's size and traffic, kept in the metadata in bounded space."""
