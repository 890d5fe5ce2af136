"""The RPC verbs that the processes of `serve` and `gateway` offer on their Unix sockets."""

from enum import IntEnum


class WorkerVerb(IntEnum):
    """The requests that an S3 worker handles."""

    REQUEST_COUNTS = 96
    PROCESS_STATS = 97
    TRACE = 98
    """Takes a `TracePoll` and returns a `TraceSample`."""
    CERTIFICATES = 99


class StorageVerb(IntEnum):
    """The requests that the storage process handles, besides those of a node and a metastore."""

    PROCESS_STATS = 97
    RELOAD_DRIVES = 98
    """Applies a changed list of drives. Returns an error message, or "" on success."""
