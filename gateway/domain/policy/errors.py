"""Errors in policy documents: the messages that AWS sends, and the location and cause behind them."""

from collections.abc import Collection, Iterator
from contextlib import contextmanager
from enum import StrEnum, auto
from typing import Final, NamedTuple

SYNTAX_ERROR_MESSAGE: Final = "Syntax errors in policy."
LEGACY_PARSING_MESSAGE: Final = "The policy failed legacy parsing"


class Problem(StrEnum):
    """A kind of error in a field of a policy. The console and the CLI have a text for each."""

    TOO_LARGE = auto()
    NOT_AN_OBJECT = auto()
    NOT_A_STRING = auto()
    NOT_STRINGS = auto()
    UNKNOWN_FIELD = auto()
    MISSING_FIELD = auto()
    CONFLICTING_FIELDS = auto()
    NOT_A_CHOICE = auto()
    NO_STATEMENTS = auto()
    DUPLICATE_SID = auto()
    INVALID_SID = auto()
    PRINCIPAL_PROHIBITED = auto()
    ALLOW_WITH_NOT_PRINCIPAL = auto()
    INVALID_PRINCIPAL = auto()
    INVALID_PRINCIPAL_NAME = auto()
    INVALID_ACTION = auto()
    UNKNOWN_ACTION = auto()
    MISSPELLED_ACTION = auto()
    NOT_AN_STS_ACTION = auto()
    NEEDS_OBJECT_RESOURCE = auto()
    NEEDS_BUCKET_RESOURCE = auto()
    NOT_A_BUCKET_ACTION = auto()
    RESOURCE_PROHIBITED = auto()
    INVALID_ARN = auto()
    OTHER_BUCKET = auto()
    UNKNOWN_OPERATOR = auto()
    INVALID_CONDITION_KEY = auto()
    INAPPLICABLE_CONDITION = auto()
    TOO_MANY_VALUES = auto()
    NOT_A_SCALAR = auto()
    INVALID_CONDITION_VALUE = auto()
    UNMATCHABLE_PRINCIPAL = auto()
    UNMATCHABLE_RESOURCE = auto()
    KEY_WITHOUT_VALUE = auto()
    VARIABLE_WITHOUT_VERSION = auto()
    UNMATCHABLE_DN = auto()
    TLS_VERSION_UNKNOWN = auto()


class Fault(NamedTuple):
    """The cause of a policy error, which AWS's messages mostly omit.

    `value` is the offending JSON value. `expected` holds valid values, or examples of them.
    """

    problem: Problem
    field: str = ""
    value: object = None
    expected: Collection[str] = ()


class MalformedPolicy(ValueError):
    """A policy document is invalid. The message is S3's, and is sent to the client.

    `identity_message` is IAM's message for the same fault in the policy of a user, group or role.
    `statement` is the number of the faulty statement, starting at 1, or 0 if there is none.
    """

    def __init__(
        self,
        message: str,
        identity_message: str = SYNTAX_ERROR_MESSAGE,
        *,
        fault: Fault | None = None,
    ) -> None:
        super().__init__(message)
        self.identity_message = identity_message
        self.fault = fault
        self.statement = 0
        self.sid = ""


def wrong_type_error(problem: Problem, field: str) -> MalformedPolicy:
    """Return the error for a field whose value has the wrong JSON type."""
    return MalformedPolicy("Invalid policy syntax.", fault=Fault(problem, field))


@contextmanager
def attribute_errors_to_statement(number: int, sid: object) -> Iterator[None]:
    """Record a statement's number and Sid in any MalformedPolicy that the block raises."""
    try:
        yield
    except MalformedPolicy as error:
        error.statement, error.sid = number, sid if isinstance(sid, str) else ""
        raise
