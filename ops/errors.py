"""The error with which a process or command gives up."""

from placement.errors import OperatorError


class OperationFailed(OperatorError):
    """An operation cannot proceed. The operator sees the message without a traceback."""
