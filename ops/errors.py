"""The error with which a process or command gives up, and the conversion of other errors."""

from collections.abc import Iterator
from contextlib import contextmanager

from placement.errors import OperatorError


class OperationFailed(OperatorError):
    """An operation cannot proceed. The operator sees the message without a traceback."""


class RequestRejected(OperationFailed):
    """The store has answered that a request is wrong or not allowed, as opposed to not answering."""


@contextmanager
def convert_errors(*kinds: type[Exception], to: type[Exception], about: str = "") -> Iterator[None]:
    """Convert these kinds of error, keeping the message. `about` precedes it, with a colon."""
    try:
        yield
    except kinds as error:
        raise to(f"{about}: {error}" if about else str(error)) from None
