"""TLS contexts that reload their certificate files.

A replaced file takes effect for the next connection, so certificates can be renewed without a
restart.
"""

import logging
import os
import ssl
import threading
from collections.abc import Callable, Sequence
from contextlib import nullcontext
from pathlib import Path
from typing import Any, NamedTuple
from weakref import WeakSet

import msgspec

from placement.runtime.certificates import LoadedFile, describe_file, split_certificates
from placement.runtime.user_files import clean_pem_path

_log = logging.getLogger("ostraka.tls")

SYSTEM_CA_FILES = (
    "/etc/ssl/certs/ca-certificates.crt",  # Debian, Alpine and Arch
    "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",  # Red Hat
    "/etc/ssl/ca-bundle.pem",  # SUSE
)


class TlsFiles(NamedTuple):
    """The paths of the PEM files for a TLS client."""

    ca_file: str = ""
    """The CA certificates that verify peers. If empty, the system's CAs are used."""
    certificate: str = ""
    """The certificate chain to present to peers. If empty, none is presented."""
    key: str = ""


NO_FILES = TlsFiles()


class FileBackedValueCache[Value]:
    """Caches a value that is built from files, and rebuilds it when one of the files changes."""

    def __init__(self, paths: Sequence[str], make: Callable[[], Value]) -> None:
        """Build the first value. Raise OSError or ValueError if the files are unusable."""
        self._paths = [path for path in paths if path]
        self._make = make
        self._state = self._stat_files()
        self._failed_state: object = None
        self._value = make()
        self.error = ""
        """Why the last `get` returned an outdated value, or "" if it did not."""

    def get(self) -> Value:
        """Return the current value. If rebuilding fails, keep the previous one, because a
        certificate may be replaced before its key."""
        state, self.error = self._stat_files(), ""
        if state != self._state:
            try:
                self._value = self._make()
            except (OSError, ValueError) as error:
                self.error = str(error)
                if state != self._failed_state:
                    self._failed_state = state
                    _log.warning(
                        "cannot load %s; keeping the previous contents: %s",
                        ", ".join(self._paths),
                        error,
                    )
            else:
                self._state = state
                _log.info("reloaded %s", ", ".join(self._paths))
        return self._value

    def _stat_files(self) -> tuple[tuple[int, ...], ...]:
        return tuple(map(_file_fingerprint, self._paths))


_LoadedBlocks = dict[tuple[str, bool], tuple[bytes, ...]]
"""The certificates in use, by their file's path and whether they are trusted as CAs."""


class _ReloadingContext(ssl.SSLContext):
    """An SSL context that delegates each new connection to the most recently loaded context."""

    reloader: FileBackedValueCache[ssl.SSLContext]
    loaded: _LoadedBlocks

    def wrap_bio(self, *arguments: Any, **options: Any) -> ssl.SSLObject:
        return self.reloader.get().wrap_bio(*arguments, **options)

    def wrap_socket(self, *arguments: Any, **options: Any) -> ssl.SSLSocket:
        return self.reloader.get().wrap_socket(*arguments, **options)


_contexts: WeakSet[_ReloadingContext] = WeakSet()
_contexts_lock = threading.Lock()


def check_loaded_certificates() -> list[LoadedFile]:
    """Reload the changed files of this process's contexts, and describe what is then in use."""
    with _contexts_lock:
        contexts = list(_contexts)
    files = set()
    for context in contexts:
        context.reloader.get()
        for (path, is_ca), blocks in context.loaded.items():
            file = describe_file(path, blocks, is_ca=is_ca)
            files.add(msgspec.structs.replace(file, reload_error=context.reloader.error))
    return sorted(files)


def _create_reloading_context(
    protocol: int, paths: Sequence[str], build: Callable[[_LoadedBlocks], ssl.SSLContext]
) -> ssl.SSLContext:
    """Return a context that runs `build` after each change. `build` records what it loads."""
    in_use: _LoadedBlocks = {}

    def load() -> ssl.SSLContext:
        loaded: _LoadedBlocks = {}
        built = build(loaded)
        in_use.update(loaded)
        return built

    context = _ReloadingContext(protocol)
    context.reloader, context.loaded = FileBackedValueCache(paths, load), in_use
    if in_use:
        with _contexts_lock:
            _contexts.add(context)
    return context


def server_context(certificate: str, key: str) -> ssl.SSLContext:
    """Return a server context that presents the certificate and requests none from clients. Raise
    OSError or ValueError if the files are unusable."""

    def build(loaded: _LoadedBlocks) -> ssl.SSLContext:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        loaded[certificate, False] = _load_certificate(context, certificate, key)
        return context

    return _create_reloading_context(ssl.PROTOCOL_TLS_SERVER, (certificate, key), build)


def client_context(
    files: TlsFiles = NO_FILES, *, alpn: Sequence[str] = (), pinned: bool = False
) -> ssl.SSLContext:
    """Return a client context that verifies the server's certificate chain and host name.

    With `pinned`, trust the certificate in `files.ca_file` whatever its host name. Raise
    OSError or ValueError if the files are unusable.
    """
    assert files.ca_file or not pinned

    def build(loaded: _LoadedBlocks) -> ssl.SSLContext:
        with clean_pem_path(files.ca_file) if files.ca_file else nullcontext() as ca_file:
            context = (
                ssl.create_default_context(cafile=ca_file) if ca_file else system_trust_context()
            )
            if ca_file:
                loaded[files.ca_file, True] = split_certificates(Path(ca_file).read_bytes())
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
            loaded[files.certificate, False] = _load_certificate(
                context, files.certificate, files.key
            )
        return context

    return _create_reloading_context(ssl.PROTOCOL_TLS_CLIENT, watched_paths(files), build)


def find_system_ca_file() -> str | None:
    """Return the file that SSL_CERT_FILE names, or else the one with the system's CAs.

    A Python with its own OpenSSL, such as conda-forge's, has its own list of CAs by default. That
    list lacks the CAs that the operator has installed, and has those that were removed.
    """
    default: str | None = ssl.get_default_verify_paths().cafile
    if "SSL_CERT_FILE" in os.environ:
        return default
    found = (path for path in SYSTEM_CA_FILES if os.path.isfile(path) and os.path.getsize(path))
    return next(found, default)


def system_trust_context() -> ssl.SSLContext:
    """Return a new client context that trusts the system's CAs."""
    default, ca_file = ssl.get_default_verify_paths(), find_system_ca_file()
    if ca_file == default.cafile:
        return ssl.create_default_context()
    return ssl.create_default_context(cafile=ca_file, capath=default.capath)


def watched_paths(files: TlsFiles) -> tuple[str, ...]:
    ca_file = files.ca_file or find_system_ca_file() or ""
    return ca_file, files.certificate, files.key


def _load_certificate(context: ssl.SSLContext, certificate: str, key: str) -> tuple[bytes, ...]:
    """Load a chain and its key, and return the chain's certificates."""
    with clean_pem_path(certificate) as chain, clean_pem_path(key or certificate) as private_key:
        # The empty password keeps OpenSSL from prompting on the terminal.
        context.load_cert_chain(chain, private_key, password="")
        return split_certificates(Path(chain).read_bytes())


def _file_fingerprint(path: str) -> tuple[int, ...]:
    """Return a value that changes when the file or its symlink target is modified or replaced."""
    try:
        status = os.stat(path)
    except OSError:
        return ()
    return status.st_dev, status.st_ino, status.st_size, status.st_mtime_ns
