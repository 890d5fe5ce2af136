"""The error with which a process or command gives up."""

from collections.abc import Iterator
from contextlib import contextmanager

from placement.errors import OperatorError


class OperationFailed(OperatorError):
    """An operation cannot proceed. The operator sees the message without a traceback."""


@contextmanager
def failing_on(*kinds: type[Exception]) -> Iterator[None]:
    """Raise errors of these kinds as OperationFailed, with the same message."""
    try:
        yield
    except kinds as error:
        raise OperationFailed(str(error)) from error
