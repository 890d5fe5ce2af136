"""The error with which a process or command gives up."""

from placement.errors import CodedError


class OperationFailed(CodedError):
    """An operation cannot proceed. The operator sees the message without a traceback."""
