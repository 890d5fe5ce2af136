"""Continuation tokens for listings sorted by name. A token encodes the last name of a page."""

from base64 import urlsafe_b64decode, urlsafe_b64encode
from typing import Final

from gateway.s3.errors import S3Error, invalid_argument

_TOKEN_LENGTH_MAX: Final = 1024


def encode_token(name: str) -> str:
    """Return the continuation token for the page that follows `name`."""
    return urlsafe_b64encode(name.encode()).decode()


def decode_token(token: str) -> str:
    """Return the name in a continuation token, or "" for an empty one. Raises InvalidArgument."""
    if len(token) > _TOKEN_LENGTH_MAX:
        raise invalid_token_error(token)
    try:
        return urlsafe_b64decode(token, padded=True).decode()
    except ValueError:
        raise invalid_token_error(token) from None


def invalid_token_error(token: str) -> S3Error:
    return invalid_argument(
        "continuation-token", token, "The continuation token provided is incorrect"
    )
