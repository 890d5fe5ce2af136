"""Pure functions that prepare data for the templates of the console."""
