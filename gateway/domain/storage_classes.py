"""Storage classes: valid names, and the scheme that each maps to.

A class selects an erasure-coding scheme, which determines how many drives hold an object and how
many may be lost. STANDARD uses the bucket's scheme or the default. Source: Amazon S3 User Guide,
"Understanding and managing Amazon S3 storage classes".
"""

import re
from collections.abc import Iterable
from typing import Final, NamedTuple

from gateway.domain.storage.write_plan import scheme_for
from placement.schemes import Scheme, Schemes

STANDARD: Final = "STANDARD"
WATERFALL: Final = (
    *("STANDARD_IA", "INTELLIGENT_TIERING", "ONEZONE_IA", "GLACIER_IR"),
    *("GLACIER", "DEEP_ARCHIVE"),
)
"""The S3 classes that lifecycle rules can move objects to. Objects only move forward in this order.
Source: S3 User Guide, "Transitioning objects using Amazon S3 Lifecycle".
"""
LIKE_STANDARD: Final = frozenset(
    {"STANDARD_IA", "INTELLIGENT_TIERING", "ONEZONE_IA", "GLACIER_IR", "REDUCED_REDUNDANCY"}
)
"""The classes whose guarantees STANDARD also meets. They are stored like STANDARD until the
operator gives them a scheme.
"""
ARCHIVES: Final = frozenset({"GLACIER", "DEEP_ARCHIVE"})
"""The classes whose objects can be read only after RestoreObject."""
_ELSEWHERE: Final = frozenset({"OUTPOSTS", "SNOW", "EXPRESS_ONEZONE", "FSX_OPENZFS", "FSX_ONTAP"})
_NAME: Final = re.compile(r"[A-Z][A-Z0-9_]{0,31}")

SchemeOf = tuple[int, int]
"""A scheme as stored in records: (k, m)."""


class Kept(NamedTuple):
    """An object's storage class ("" for STANDARD) and scheme (None for the default)."""

    storage_class: str = ""
    scheme: Scheme | None = None

    @property
    def named(self) -> SchemeOf | None:
        """The scheme as (k, m) for a record, or None for the default."""
        return None if self.scheme is None else (self.scheme.k, self.scheme.m)


class ClassNotMapped(ValueError):
    """The storage class has no scheme and cannot be stored like STANDARD."""


def why_not_offered(name: str) -> str | None:
    """Return the reason why a storage class is never supported, or None if it can be."""
    if name in ARCHIVES:
        return f"{name} is not supported, because its objects must be restored before they are read"
    if name in _ELSEWHERE:
        return f"{name} is not supported, because it is a different kind of storage"
    return None


def why_not_mapped(name: str) -> str | None:
    """Return the reason why an operator cannot give this class a scheme, or None if they can."""
    if name == STANDARD:
        return "STANDARD always uses the bucket's scheme or the default scheme"
    if _NAME.fullmatch(name) is None:
        return (
            "a storage class name must be a capital letter followed by at most 31 capital "
            "letters, digits and underscores"
        )
    return why_not_offered(name)


def kept_as(storage_class: str, bucket_scheme: SchemeOf | None, schemes: Schemes) -> Kept:
    """Return the class and scheme for a new object, where the class "" is STANDARD.

    Raises ClassNotMapped.
    """
    scheme = schemes.for_class(storage_class) if storage_class else None
    if scheme is not None:
        return Kept(storage_class, scheme)
    if storage_class and storage_class not in LIKE_STANDARD:
        raise ClassNotMapped(storage_class)
    return Kept(storage_class, scheme_named(bucket_scheme))


def scheme_named(named: SchemeOf | None) -> Scheme | None:
    """Convert a record's (k, m) to a scheme, or None for the default."""
    return None if named is None else Scheme(*named)


class StoredAs(NamedTuple):
    """The scheme and size with which a blob is actually stored."""

    scheme: Scheme
    size_bytes: int


def stays_put(
    kept: Kept, named: SchemeOf | None, blobs: Iterable[StoredAs], schemes: Schemes
) -> bool:
    """Return whether an object already has the scheme of `choice`, so it needs no re-encoding.

    `named` is the scheme in its record. If that is None, only its `blobs` show what the default was
    when it was written.
    """
    wanted = kept.scheme or schemes.default
    if scheme_named(named) == wanted:
        return True
    if kept.scheme is None and named is None:
        # A lower k may be due to offline drives at the time, and is just as safe.
        return all(blob.scheme.m == wanted.m for blob in blobs)
    return all(_lies_as(wanted, blob) for blob in blobs)


def _lies_as(wanted: Scheme, blob: StoredAs) -> bool:
    """Return whether a blob is stored under `wanted`. For full copies, only m is compared."""
    target = scheme_for(wanted, blob.size_bytes)
    copies = target.k == blob.scheme.k == 1  # the stripe size of copies is irrelevant
    return target == blob.scheme or (copies and target.m == blob.scheme.m)


def is_narrow(named: SchemeOf | None, blob: StoredAs, schemes: Schemes) -> bool:
    """Return whether a blob has fewer data shards than the scheme in its record requires."""
    wanted = scheme_named(named) or schemes.default
    return blob.scheme.k < scheme_for(wanted, blob.size_bytes).k
