"""Opens asyncpg's connections, with the TLS that a database's URL asks for.

asyncpg sets up TLS as libpq does, which includes looking for certificates in `~/.postgresql`. It
fails if that directory is inaccessible, and does not know `sslrootcert=system`. In those cases it
gets a finished TLS context instead.
"""

import os
import ssl
from functools import partial
from typing import Any
from urllib.parse import urlencode

import asyncpg

from placement.metastore.postgres.address import SYSTEM_CAS, TLS_FILE_PARAMETERS, DatabaseAddress
from placement.runtime.tls import TlsFiles, client_context

_CONNECT_TIMEOUT_SECONDS = 4.0
_ALPN = ("postgresql",)


async def open_connection(
    address: DatabaseAddress, server: tuple[str, int]
) -> asyncpg.Connection[Any]:
    """Log in to one server. Raises OSError and asyncpg's errors."""
    connect = partial(
        asyncpg.connect,
        host=server[0],
        port=server[1],
        user=address.user,
        database=address.database,
        password=address.password,
        timeout=_CONNECT_TIMEOUT_SECONDS,
        max_cached_statement_lifetime=0,
        server_settings={"application_name": "ostraka"},
    )
    if ("sslrootcert", SYSTEM_CAS) not in address.tls and _is_home_accessible():
        return await connect(f"postgresql://?{urlencode(address.tls)}")
    # libpq's variables, such as PGSSLMODE, are the defaults.
    names = ("sslmode", *TLS_FILE_PARAMETERS)
    parameters = {name: os.environ.get(f"PG{name.upper()}", "") for name in names}
    parameters |= dict(address.tls)
    mode = parameters["sslmode"] or "prefer"
    if mode == "disable":
        return await connect(ssl=False)
    files = TlsFiles(*(parameters[name] for name in TLS_FILE_PARAMETERS))
    if files.ca_file == SYSTEM_CAS:
        mode, files = "verify-full", files._replace(ca_file="")
    try:
        return await connect(ssl=_tls_context(mode, files))
    except (ConnectionError, ssl.SSLError, asyncpg.InvalidAuthorizationSpecificationError) as error:
        if mode != "prefer" or isinstance(error, asyncpg.InvalidPasswordError):
            raise
    return await connect(ssl=False)


def _is_home_accessible() -> bool:
    try:
        os.stat(os.path.expanduser("~/.postgresql/postgresql.key"))
    except OSError as error:
        return isinstance(error, FileNotFoundError | NotADirectoryError)
    return True


def _tls_context(mode: str, files: TlsFiles) -> ssl.SSLContext:
    """Return a context that checks as much as libpq does in this mode."""
    if mode != "prefer" and (files.ca_file or mode != "require"):
        is_name_ignored = bool(files.ca_file) and mode != "verify-full"
        return client_context(files, alpn=_ALPN, pinned=is_name_ignored)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    context.set_alpn_protocols(_ALPN)
    if files.certificate:
        context.load_cert_chain(files.certificate, files.key or None, password="")
    return context
