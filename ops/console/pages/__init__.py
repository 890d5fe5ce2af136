"""The console's request handlers, with one module for each group of pages."""
