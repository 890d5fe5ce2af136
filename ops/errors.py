"""The error with which a process or command gives up."""

from placement.errors import CodedError


class OperationFailed(CodedError):
    """An operation cannot proceed. The message is for the operator, and is shown without a
    traceback.
    """
