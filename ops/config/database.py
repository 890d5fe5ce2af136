"""The options that name a PostgreSQL database for a cluster's metadata."""

import importlib.util
import os
import sys
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Annotated, Final
from urllib.parse import quote

import typer

from ops.config.credentials import read_named_secret
from ops.config.environment import (
    METADATA,
    METADATA_CA,
    METADATA_PASSWORD,
    METADATA_PASSWORD_FILE,
)
from ops.config.errors import ConfigError
from ops.errors import convert_errors
from placement.metastore.postgres.address import (
    TLS_FILE_PARAMETERS,
    DatabaseAddress,
    parse_database_url,
    split_password,
)
from placement.runtime.tls import TlsFiles, client_context
from placement.runtime.user_files import UserFileError, read_pem_file

REQUIREMENT: Final = "asyncpg>=0.32"
"""The pip requirement of the driver. A test compares it with pyproject.toml's extra."""


@dataclass(frozen=True, slots=True, kw_only=True)
class DatabaseOptions:
    """The unvalidated options. None means that one was not given."""

    metadata: Annotated[
        str | None,
        typer.Option(
            metavar="URL",
            envvar=METADATA,
            help="PostgreSQL database for the records of a cluster that outgrows etcd: "
            "postgresql://USER@HOST1,HOST2/NAME. Only the variable may contain a password.",
        ),
    ] = None
    metadata_password_file: Annotated[
        Path | None,
        typer.Option(
            metavar="FILE", envvar=METADATA_PASSWORD_FILE, help="File with the database's password."
        ),
    ] = None
    metadata_ca: Annotated[
        Path | None,
        typer.Option(
            metavar="FILE",
            envvar=METADATA_CA,
            help="CA of the database's certificate, in PEM format. It makes TLS mandatory.",
        ),
    ] = None

    def address(self) -> DatabaseAddress | None:
        """Validate the options. Return None without a database. Raises ConfigError."""
        url, password = self.read_url_and_password()
        if not url:
            if password or self.metadata_ca is not None:
                raise missing_url_error()
            return None
        ca_file = str(self.metadata_ca.absolute()) if self.metadata_ca else ""
        address = database_address(url, password, ca_file)
        require_tls_files(address)
        return address

    def read_url_and_password(self) -> tuple[str, str]:
        """Return the URL without a password, and the password. Either may be empty.

        Raises ConfigError.
        """
        url, url_password = split_password((self.metadata or "").strip())
        passwords = {}
        if url_password is not None:
            if self.metadata != os.environ.get(METADATA):
                raise ConfigError(
                    "--metadata must not contain a password, because other users can see command "
                    f"lines. Use --metadata-password-file, or put the URL into {METADATA}"
                )
            passwords[METADATA] = url_password
        if os.environ.get(METADATA_PASSWORD):
            passwords[METADATA_PASSWORD] = os.environ[METADATA_PASSWORD].rstrip("\r\n")
        if self.metadata_password_file is not None:
            option = "--metadata-password-file"
            passwords[option] = read_named_secret(self.metadata_password_file, option)
        if len(passwords) > 1:
            raise ConfigError(
                f"the database's password is given by {' and '.join(passwords)}. Keep only one"
            )
        return url, "".join(passwords.values())

    def read_ca(self) -> str:
        """Return the certificates in the CA file, or "" without one. Raises ConfigError."""
        if self.metadata_ca is None:
            return ""
        with convert_errors(UserFileError, to=ConfigError):
            return read_pem_file(self.metadata_ca).decode(errors="replace")


def require_tls_files(address: DatabaseAddress) -> None:
    """Raise ConfigError unless the certificates and the key that an address names can be used."""
    files = TlsFiles(*(address.tls_files.get(name, "") for name in TLS_FILE_PARAMETERS))
    try:
        if any(files):
            client_context(files)
    except (OSError, ValueError) as error:
        raise ConfigError(f"the certificates for the database cannot be used: {error}") from None


def missing_url_error() -> ConfigError:
    return ConfigError("options for a database were given, but not its URL: add --metadata URL")


def database_address(url: str, password: str, ca_file: str) -> DatabaseAddress:
    """Return a database's validated address, if its driver is installed. Raises ConfigError."""
    if ca_file:
        url += f"{'&' if '?' in url else '?'}sslrootcert={quote(ca_file)}"
    with convert_errors(ValueError, to=ConfigError, about="--metadata"):
        address = parse_database_url(url, password)
    if ca_file:
        address = _with_host_name_check(address)
    if importlib.util.find_spec("asyncpg") is None:
        raise ConfigError(
            f"--metadata needs the PostgreSQL driver: {sys.executable} -m pip install '{REQUIREMENT}'"
        )
    return address


def _with_host_name_check(address: DatabaseAddress) -> DatabaseAddress:
    """Require TLS host name verification, since a cloud CA also signs other customers' servers."""
    parameters = dict(address.tls)
    if (mode := parameters["sslmode"]) in ("disable", "prefer"):
        raise ConfigError(f"--metadata-ca requires TLS, but the URL has sslmode={mode}. Remove it")
    return replace(address, tls=tuple((parameters | {"sslmode": "verify-full"}).items()))
