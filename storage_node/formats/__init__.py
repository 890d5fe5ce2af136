"""The formats of the files on a drive."""
