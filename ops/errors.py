"""The error of a process that cannot do its work."""

from placement.errors import CodedError


class Refused(CodedError):
    """The process cannot do its work; the message is one sentence for the operator."""
