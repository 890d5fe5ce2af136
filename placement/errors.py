"""Errors of the codec, the metadata store and RPC."""

import errno

NO_SPACE_ERRNOS = frozenset({errno.ENOSPC, errno.EDQUOT, errno.EFBIG})
"""The errno values of a write that hits a full disk, a quota or the file size limit."""


class OperatorError(Exception):
    """An error for operators, with an English message and optionally a stable code.

    `values` are the parameters of the message. Clients match the code, and the console translates
    it, so the message can be reworded freely.
    """

    def __init__(self, message: str = "", code: str = "", /, **values: int | str) -> None:
        super().__init__(message)
        self.code, self.values = code, values


class PlacementError(Exception):
    """Base class of this package's errors."""


class ErasureCodingError(PlacementError):
    """Fragments are too few or have the wrong size, because of a bug or data loss."""


class MetastoreUnavailable(PlacementError):
    """The metadata store is unreachable. Nothing was written, unless this is an
    `OutcomeUnknown`.
    """


class MetastoreFull(MetastoreUnavailable):
    """The metadata store is out of space, and the write was not applied. Reads still work, but
    writes fail until an operator frees space."""


class MetastoreDenied(MetastoreUnavailable):
    """The metadata store rejected this process's user, password or certificate."""


class MetadataFormatTooNew(MetastoreUnavailable, ValueError):
    """The metadata was written by a newer release of Ostraka, so this one must be upgraded."""


class OutcomeUnknown(MetastoreUnavailable):
    """A transaction was sent but no response arrived, so it may or may not have been applied. The
    caller may only retry the identical transaction or read back its effect."""


class RevisionCompacted(PlacementError):
    """The requested revision has been compacted away. Read the current state instead.

    `revision` is the oldest revision that is still available.
    """

    def __init__(self, revision: int) -> None:
        super().__init__(
            f"the requested revision is compacted; the oldest available revision is {revision}"
        )
        self.revision = revision


class RequestTooLarge(PlacementError):
    """A transaction exceeds the metadata store's limits of 128 operations per level or 1.5 MiB."""


class DuplicateKey(PlacementError):
    """A transaction puts one key twice. Nothing was applied."""


class LeaseNotFound(PlacementError):
    """The lease has expired or was revoked, and its keys have been deleted."""


class PeerUnavailable(PlacementError):
    """The peer cannot be reached, closed the connection, or missed the deadline."""


class ProtocolError(PeerUnavailable):
    """A peer sent an invalid frame or response, or shares no protocol version with this process.
    Callers treat the peer as offline."""
