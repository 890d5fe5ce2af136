"""Errors and notices of the admin API.

Each has an English message, a stable code and the values that the message mentions. Clients match
the codes, so never rename one. The console translates those under `[drive_notices]` in
ops/text/languages.
"""

import msgspec

from placement.errors import OperatorError


class Notice(msgspec.Struct, frozen=True):
    """A warning, a result or a drive's condition. `code` is empty if only the text is known."""

    code: str
    message: str
    values: dict[str, int | str] = {}


def notice(code: str, message: str, /, **values: int | str) -> Notice:
    return Notice(code, message, values)


class ErrorResponse(msgspec.Struct, frozen=True):
    """The body of every error response of the admin API.

    `code` is the class of the error, in the style of S3 and IAM. `reason` identifies the exact
    cause, and `values` are its parameters.
    """

    code: str
    message: str
    reason: str = ""
    values: dict[str, int | str] = {}


class AdminError(Exception):
    """A rejected or failed admin request: an HTTP status and the fields of `ErrorResponse`."""

    def __init__(
        self, status: int, code: str, message: str, reason: str, /, **values: int | str
    ) -> None:
        super().__init__(message)
        self.status, self.code, self.message = status, code, message
        self.reason, self.values = reason, values

    @classmethod
    def from_coded_error(
        cls, status: int, code: str, error: OperatorError, reason: str
    ) -> AdminError:
        """Wrap an error of a lower layer. `reason` is used if that error has no code."""
        text = str(error)
        sentence = f"{text[:1].upper()}{text[1:].removesuffix('.')}."
        return cls(status, code, sentence, error.code or reason, **error.values)


def unavailable(error: Exception) -> AdminError:
    """Return the 503 error for a metadata store or a node that does not respond."""
    return AdminError(503, "ServiceUnavailable", str(error), "store_unavailable")


def invalid_input(message: str, reason: str, /, **values: int | str) -> AdminError:
    return AdminError(400, "InvalidInput", message, reason, **values)


def no_such_bucket(name: str) -> AdminError:
    return AdminError(
        404, "NoSuchBucket", f"There is no bucket {name}.", "no_such_bucket", bucket=name
    )


def invalid_cursor() -> AdminError:
    """Return the error for an invalid pagination cursor in the `after` parameter."""
    message = "`after` is not valid. Pass the value that the previous page returned."
    return invalid_input(message, "invalid_cursor")
