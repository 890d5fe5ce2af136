"""Reads the source store of an import, and detects the data that it hides from the importer."""
