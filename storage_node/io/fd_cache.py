"""An LRU cache of open file descriptors."""

from collections.abc import Callable

from storage_node.io.files import FileLayer


class FdCache:
    """An LRU cache of read-only file descriptors, keyed by path. Not thread-safe."""

    def __init__(
        self, files: FileLayer, count_max: int, close: Callable[[int], None] | None = None
    ) -> None:
        """Create a cache that closes evicted descriptors with `close`, or synchronously by
        default.
        """
        self._files = files
        self._count_max = count_max
        self._close = files.close if close is None else close
        self._fds: dict[str, int] = {}
        self.drop_count = 0
        """The number of `drop` calls. A descriptor opened before a drop must not be cached."""

    def get(self, path: str) -> int:
        """Return the cached descriptor of `path`, valid until the next call, or -1."""
        fd = self._fds.pop(path, -1)
        if fd >= 0:
            self._fds[path] = fd
        return fd

    def add(self, path: str, fd: int) -> None:
        """Cache a descriptor and take ownership of it."""
        if path in self._fds:
            self._close(fd)
            return
        self._make_room()
        self._fds[path] = fd

    def _make_room(self) -> None:
        if len(self._fds) >= self._count_max:
            self._close(self._fds.pop(next(iter(self._fds))))

    def drop(self, path: str) -> None:
        self.drop_count += 1
        fd = self._fds.pop(path, -1)
        if fd >= 0:
            self._close(fd)

    def take_deleted(self) -> list[int]:
        """Evict the descriptors of deleted files for the caller to close. Raises OSError."""
        fds = self._fds
        deleted = [path for path, fd in fds.items() if not self._files.fstat(fd).st_nlink]
        return [fds.pop(path) for path in deleted]

    def close(self) -> None:
        for path in list(self._fds):
            self.drop(path)
