"""TLS by certificates in files. A file that is replaced counts from the next connection on: certificates
are renewed while processes run."""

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
    """Paths of PEM files."""

    authorities: str = ""
    """Who signs the peers' certificates; "": the system's authorities."""
    certificate: str = ""
    """The chain that is shown; "": none."""
    key: str = ""


NO_FILES = TlsFiles()


class Renewed(Generic[_Made]):
    """What is made of files, and made anew when one of them has changed."""

    def __init__(self, paths: Sequence[str], make: Callable[[], _Made]) -> None:
        """Raises what `make` does: OSError or ValueError for files that cannot be used."""
        self._paths = [path for path in paths if path]
        self._make = make
        self._state = self._look()
        self._refused: object = None
        self._made = make()

    def get(self) -> _Made:
        """The newest that could be made: a certificate may be replaced before its key is."""
        state = self._look()
        if state != self._state:
            try:
                self._made = self._make()
            except (OSError, ValueError) as error:
                if state != self._refused:
                    self._refused = state
                    _log.warning(
                        "%s cannot be used, the former stay: %s", ", ".join(self._paths), error
                    )
            else:
                self._state = state
                _log.info("%s: read again", ", ".join(self._paths))
        return self._made

    def _look(self) -> tuple[tuple[int, ...], ...]:
        return tuple(map(_state_of, self._paths))


class _RenewedContext(ssl.SSLContext):
    """A context whose connections are made by the newest one that the files give."""

    newest: Renewed[ssl.SSLContext]

    def wrap_bio(self, *arguments: Any, **options: Any) -> ssl.SSLObject:
        return self.newest.get().wrap_bio(*arguments, **options)

    def wrap_socket(self, *arguments: Any, **options: Any) -> ssl.SSLSocket:
        return self.newest.get().wrap_socket(*arguments, **options)


def server_context(certificate: str, key: str) -> ssl.SSLContext:
    """Shows that certificate, asks for none. Raises OSError, ValueError."""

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
    """Trusts the authorities for the name that is dialled; `pinned`: trusts the very certificate in
    `files.authorities`, whatever its name. Raises OSError, ValueError."""
    assert files.authorities or not pinned

    def build() -> ssl.SSLContext:
        context = ssl.create_default_context(cafile=files.authorities or None)
        # Python 3.13 asks for extensions that many private authorities lack. Chain, name and dates are
        # checked all the same.
        context.verify_flags &= ~ssl.VERIFY_X509_STRICT
        # So does Python 3.13, and Go: the authority that a file names need not be a root.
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
    """The files that a client's connection rests on."""
    authorities = files.authorities or ssl.get_default_verify_paths().cafile or ""
    return authorities, files.certificate, files.key


def system_authorities() -> bytes:
    """PEM of the authorities that the system trusts, for libraries that bring their own."""
    paths = ssl.get_default_verify_paths()
    files = [Path(paths.cafile)] if paths.cafile else []
    if paths.capath:
        files += [path for path in Path(paths.capath).iterdir() if _HASHED.fullmatch(path.name)]
    found: dict[bytes, None] = {}
    for file in files:
        if file.is_file():  # a link may lead nowhere
            found.update(dict.fromkeys(_CERTIFICATE.findall(file.read_bytes())))
    return b"\n".join(found) + b"\n"


def _show(context: ssl.SSLContext, certificate: str, key: str) -> None:
    # A password would be asked for at the terminal.
    context.load_cert_chain(certificate, key or None, password="")


def _state_of(path: str) -> tuple[int, ...]:
    """What changes when a file is written or replaced, also by way of a link."""
    try:
        found = os.stat(path)
    except OSError:
        return ()
    return found.st_dev, found.st_ino, found.st_size, found.st_mtime_ns
