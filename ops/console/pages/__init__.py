"""The request handlers of the console, one module for each group of pages."""
