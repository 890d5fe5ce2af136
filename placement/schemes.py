"""Erasure-coding schemes: numbers of data and parity fragments, and fallbacks for fewer drives."""

import re

import msgspec

from placement.drive_classes import DRIVE_CLASSES

STRIPE_SIZE_BYTES = 1 << 20
"""Bytes of object data in a full stripe."""

_SCHEME_PATTERN = re.compile(r"([0-9]{1,2})\+([0-9]{1,2})")


class Scheme(msgspec.Struct, frozen=True):
    """An erasure-coding scheme with `k` data and `m` parity fragments per stripe. With k = 1, every
    fragment is a full copy."""

    k: int
    m: int
    stripe_size_bytes: int = STRIPE_SIZE_BYTES
    drive_class: str = ""
    """The class of the drives that hold the shards, or "" if the scheme names none."""

    def __post_init__(self) -> None:
        """Raise ValueError if the codec or the storage formats do not support the scheme."""
        if not (1 <= self.k <= 32 and 0 <= self.m <= 16 and self.stripe_size_bytes > 0):
            raise ValueError(f"unsupported scheme {self.k}+{self.m}")
        if self.drive_class and self.drive_class not in DRIVE_CLASSES:
            raise ValueError(f"a drive class must be ssd or hdd, not {self.drive_class!r}")

    def __str__(self) -> str:
        return f"{self.k}+{self.m}"

    @property
    def width(self) -> int:
        return self.k + self.m

    @property
    def copies(self) -> Scheme:
        """The scheme for small objects: m + 1 full copies, which tolerate as many failures."""
        return Scheme(1, self.m, self.stripe_size_bytes, self.drive_class)

    def on(self, drive_class: str) -> Scheme:
        """Return this scheme on another drive class, or on all drives for ""."""
        return Scheme(self.k, self.m, self.stripe_size_bytes, drive_class)

    def covers(self, other: Scheme) -> bool:
        """Return whether `other` is this scheme or a narrower form of it, on the same drive class."""
        return (self.m, self.drive_class) == (other.m, other.drive_class) and self.k >= other.k

    @classmethod
    def parse(cls, text: str) -> Scheme:
        """Parse a scheme such as "4+2", or raise ValueError."""
        match = _SCHEME_PATTERN.fullmatch(text)
        if match is None:
            raise ValueError(f"a scheme must have the form K+M, such as 4+2, not {text!r}")
        return cls(int(match[1]), int(match[2]))


class StorageClassSchemes(msgspec.Struct, frozen=True):
    """The schemes for new blobs: the default, and those of individual storage classes."""

    default: Scheme
    classes: tuple[tuple[str, Scheme], ...] = ()
    small_object_bytes: int = 0
    """The size up to which blobs go to the SSDs automatically, or 0 if they do not."""

    def for_class(self, name: str) -> Scheme | None:
        return next((scheme for known, scheme in self.classes if known == name), None)

    @property
    def tolerance(self) -> int:
        """The number of drive failures that every one of these schemes survives."""
        return min((self.default.m, *(scheme.m for _, scheme in self.classes)))


def widest_scheme_that_fits(scheme: Scheme, live_drives: int) -> Scheme | None:
    """Return the widest scheme with the same parity that fits on `live_drives` drives.

    For example, 4+2 falls back to 3+2, 2+2 and finally three copies. Return None if fewer than m +
    1 drives are available, in which case the write must fail.
    """
    if live_drives < scheme.m + 1:
        return None
    if live_drives >= scheme.width:
        return scheme
    return Scheme(live_drives - scheme.m, scheme.m, scheme.stripe_size_bytes, scheme.drive_class)


def default_scheme(drives: int) -> Scheme:
    """Return the scheme to use for this number of drives if the operator specifies none."""
    table = {1: (1, 0), 2: (1, 1), 3: (2, 1), 4: (2, 2), 5: (3, 2)}
    if drives in table:
        return Scheme(*table[drives])
    if drives < 12:
        return Scheme(4, 2)
    return Scheme(8, 3) if drives < 14 else Scheme(10, 4)
