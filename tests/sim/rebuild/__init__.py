"""A simulation that measures how long the rebuild of a lost hard disk takes."""
