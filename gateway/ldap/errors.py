"""The errors of requests to the directory."""


class DirectoryError(Exception):
    """The directory gave no reliable answer. The message is for operators, and has no secrets."""


class InvalidUserEntry(DirectoryError):
    """The directory answered, but a user's entry cannot be used. Another server would not help."""


class DirectoryUnreachable(DirectoryError):
    """A server did not respond, or rejected the lookup account. Another server may work."""
