"""The settings of the OpenID Connect provider with which users sign in to the console."""

from typing import Final, NamedTuple

RETURN_PATH: Final = "/login/return"
"""The console's path to which the provider redirects users after they sign in."""
DEFAULT_SCOPES: Final = ("openid", "profile", "email")


class SignInSettings(NamedTuple):
    """The console's OpenID Connect provider.

    `name` is the label of the sign-in button. `client_secret_file` is read at each sign-in, and is
    "" if the provider needs no secret. Users get the first of the `roles` (ARNs) whose trust policy
    accepts them.
    """

    name: str
    issuer: str
    client_id: str
    console_url: str
    roles: tuple[str, ...]
    client_secret_file: str = ""
    scopes: tuple[str, ...] = DEFAULT_SCOPES

    @property
    def redirect(self) -> str:
        """The redirect URI that must be registered at the provider."""
        return self.console_url + RETURN_PATH
