"""A file layer for tests that need speed and not durability."""

from storage_node.io.files import OsFileLayer


class UnflushedFiles(OsFileLayer):
    """Real files that are never flushed to disk."""

    def fdatasync(self, fd: int) -> None:
        """Skip the flush, because these tests do not simulate power loss."""

    def fsync(self, fd: int) -> None:
        """Skip the flush, because these tests do not simulate power loss."""
