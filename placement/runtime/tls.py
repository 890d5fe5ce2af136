"""TLS contexts that reload their certificate files.

A replaced file takes effect for the next connection, so certificates can be renewed without a
restart.
"""

import logging
import os
import re
import ssl
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, Generic, NamedTuple, TypeVar

_log = logging.getLogger("ostraka.tls")
_Made = TypeVar("_Made")
_HASHED = re.compile(r"[0-9a-f]{8}\.\d+")
_CERTIFICATE = re.compile(rb"-----BEGIN CERTIFICATE-----.+?-----END CERTIFICATE-----", re.DOTALL)


class TlsFiles(NamedTuple):
    """The paths of the PEM files for a TLS client."""

    authorities: str = ""
    """The CA certificates that verify peers. If empty, the system's CAs are used."""
    certificate: str = ""
    """The certificate chain to present to peers. If empty, none is presented."""
    key: str = ""


NO_FILES = TlsFiles()


class Renewed(Generic[_Made]):
    """Caches a value that is built from files, and rebuilds it when one of the files changes."""

    def __init__(self, paths: Sequence[str], make: Callable[[], _Made]) -> None:
        """Build the first value. Raise OSError or ValueError if the files are unusable."""
        self._paths = [path for path in paths if path]
        self._make = make
        self._state = self._look()
        self._refused: object = None
        self._made = make()

    def get(self) -> _Made:
        """Return the current value. If rebuilding fails, keep the previous one, because a
        certificate may be replaced before its key.
        """
        state = self._look()
        if state != self._state:
            try:
                self._made = self._make()
            except (OSError, ValueError) as error:
                if state != self._refused:
                    self._refused = state
                    _log.warning(
                        "cannot load %s; keeping the previous contents: %s",
                        ", ".join(self._paths),
                        error,
                    )
            else:
                self._state = state
                _log.info("reloaded %s", ", ".join(self._paths))
        return self._made

    def _look(self) -> tuple[tuple[int, ...], ...]:
        return tuple(map(_state_of, self._paths))


class _RenewedContext(ssl.SSLContext):
    """An SSL context that delegates each new connection to the most recently loaded context."""

    newest: Renewed[ssl.SSLContext]

    def wrap_bio(self, *arguments: Any, **options: Any) -> ssl.SSLObject:
        return self.newest.get().wrap_bio(*arguments, **options)

    def wrap_socket(self, *arguments: Any, **options: Any) -> ssl.SSLSocket:
        return self.newest.get().wrap_socket(*arguments, **options)


def server_context(certificate: str, key: str) -> ssl.SSLContext:
    """Return a server context that presents the certificate and requests none from clients. Raise
    OSError or ValueError if the files are unusable.
    """

    def build() -> ssl.SSLContext:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        _show(context, certificate, key)
        return context

    context = _RenewedContext(ssl.PROTOCOL_TLS_SERVER)
    context.newest = Renewed((certificate, key), build)
    return context


def client_context(
    files: TlsFiles = NO_FILES, *, alpn: Sequence[str] = (), pinned: bool = False
) -> ssl.SSLContext:
    """Return a client context that verifies the server's certificate chain and host name.

    With `pinned`, trust the certificate in `files.authorities` whatever its host name. Raise
    OSError or ValueError if the files are unusable.
    """
    assert files.authorities or not pinned

    def build() -> ssl.SSLContext:
        context = ssl.create_default_context(cafile=files.authorities or None)
        # Python 3.13's strict mode requires extensions that many private CAs lack. The chain, host
        # name and dates are still checked.
        context.verify_flags &= ~ssl.VERIFY_X509_STRICT
        # Accept an intermediate CA as the trust anchor, as Python 3.13 and Go do.
        context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
        if pinned:
            context.check_hostname = False
        if alpn:
            context.set_alpn_protocols(list(alpn))
        if files.certificate:
            _show(context, files.certificate, files.key)
        return context

    context = _RenewedContext(ssl.PROTOCOL_TLS_CLIENT)
    context.newest = Renewed(watched(files), build)
    return context


def watched(files: TlsFiles) -> tuple[str, ...]:
    """Return the paths of the CA, certificate and key files that a client context is built from."""
    authorities = files.authorities or ssl.get_default_verify_paths().cafile or ""
    return authorities, files.certificate, files.key


def system_authorities() -> bytes:
    """Return the system's CA certificates as PEM, for libraries that would otherwise use their
    own.
    """
    paths = ssl.get_default_verify_paths()
    files = [Path(paths.cafile)] if paths.cafile else []
    if paths.capath:
        files += [path for path in Path(paths.capath).iterdir() if _HASHED.fullmatch(path.name)]
    found: dict[bytes, None] = {}
    for file in files:
        if file.is_file():  # skips dangling symlinks
            found.update(dict.fromkeys(_CERTIFICATE.findall(file.read_bytes())))
    return b"\n".join(found) + b"\n"


def _show(context: ssl.SSLContext, certificate: str, key: str) -> None:
    # The empty password keeps OpenSSL from prompting on the terminal.
    context.load_cert_chain(certificate, key or None, password="")


def _state_of(path: str) -> tuple[int, ...]:
    """Return a fingerprint that changes when the file or its symlink target is modified or
    replaced.
    """
    try:
        found = os.stat(path)
    except OSError:
        return ()
    return found.st_dev, found.st_ino, found.st_size, found.st_mtime_ns
