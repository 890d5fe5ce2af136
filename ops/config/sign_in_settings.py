"""What the console knows of the OpenID Connect provider that people sign in with."""

from typing import Final, NamedTuple

RETURN_PATH: Final = "/login/return"
"""Of the console's own address: providers lead people back to nothing else."""
DEFAULT_SCOPES: Final = ("openid", "profile", "email")


class SignInSettings(NamedTuple):
    """`name` stands on the button. The secret is read from its file for each sign-in; "" means that the
    provider asks for none. Of the `roles` (ARNs) people get the first that trusts them."""

    name: str
    issuer: str
    client_id: str
    console_url: str
    roles: tuple[str, ...]
    client_secret_file: str = ""
    scopes: tuple[str, ...] = DEFAULT_SCOPES

    @property
    def redirect(self) -> str:
        """Where the provider leads people back to."""
        return self.console_url + RETURN_PATH
