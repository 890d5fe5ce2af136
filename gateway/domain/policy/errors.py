"""Errors in policy documents."""

from typing import Final

SYNTAX: Final = "Syntax errors in policy."
LEGACY: Final = "The policy failed legacy parsing"


class MalformedPolicy(ValueError):
    """A policy document is invalid. The message is S3's, and is sent to the client.

    `identity_message` is IAM's message for the same fault in the policy of a user, group or role.
    """

    def __init__(self, message: str, identity_message: str = SYNTAX) -> None:
        super().__init__(message)
        self.identity_message = identity_message
