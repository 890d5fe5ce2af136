"""Describes the certificates that a process has loaded from a file."""

import re
from functools import lru_cache
from typing import Final

import msgspec

_CERTIFICATES_PER_FILE_MAX: Final = 10
_PEM_BLOCK: Final = re.compile(rb"-----BEGIN CERTIFICATE-----[^-]+-----END CERTIFICATE-----")


class LoadedCertificate(msgspec.Struct, frozen=True, order=True):
    """A certificate's validity in Unix time, and its subject."""

    expires_seconds: int
    starts_seconds: int
    subject: str


class LoadedFile(msgspec.Struct, frozen=True, order=True):
    """The certificates that a process uses from a file, which may have changed since.

    `certificates` are those that expire first, in that order. `is_ca` means that they verify peers,
    and are not presented to them. `reload_error` says why the file's current contents are not in use.
    """

    path: str
    certificates: tuple[LoadedCertificate, ...]
    is_ca: bool = False
    reload_error: str = ""
    has_unknown_expiry: bool = False


def split_certificates(pem: bytes) -> tuple[bytes, ...]:
    """Return the certificates in PEM text, without any private key."""
    return tuple(_PEM_BLOCK.findall(pem))


@lru_cache(maxsize=16)
def describe_file(path: str, blocks: tuple[bytes, ...], *, is_ca: bool) -> LoadedFile:
    """Describe a chain or a bundle. In a bundle, a renewal with the same key replaces the original."""
    from cryptography import x509  # processes without TLS save its memory
    from cryptography.exceptions import UnsupportedAlgorithm

    found: dict[object, LoadedCertificate] = {}
    has_unknown_expiry = not blocks
    for block in blocks:
        try:
            parsed = x509.load_pem_x509_certificate(block)
            key = x509.SubjectKeyIdentifier.from_public_key(parsed.public_key())
            one = LoadedCertificate(
                int(parsed.not_valid_after_utc.timestamp()),
                int(parsed.not_valid_before_utc.timestamp()),
                parsed.subject.rfc4514_string() or f"serial {parsed.serial_number:x}",
            )
        except ValueError, x509.InvalidVersion, UnsupportedAlgorithm:  # OpenSSL accepts more
            has_unknown_expiry = True
            continue
        identity = (one.subject, key) if is_ca else block
        found[identity] = max(one, found.get(identity, one))
    first = tuple(sorted(found.values())[:_CERTIFICATES_PER_FILE_MAX])
    return LoadedFile(path, first, is_ca, has_unknown_expiry=has_unknown_expiry)
