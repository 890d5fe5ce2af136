"""Removes the records of completed uploads after an hour, and reopens interrupted completions.

Ages are measured on this process's monotonic clock, from when it first saw an upload's current
revision. The wall clocks of the gateways may be wrong by more than that hour.
"""

from gateway.metadata.multipart import uploads
from gateway.metadata.multipart.uploads import UploadEntry
from placement.metastore.interface import Metastore
from placement.runtime.clock import Clock


class CompletedUploadCleanup:
    """The background job that tidies completed uploads. It keeps one timestamp for each of them."""

    def __init__(self, metastore: Metastore, clock: Clock) -> None:
        self._metastore = metastore
        self._clock = clock
        self._seen: dict[tuple[bytes, int], float] = {}

    async def work(self) -> None:
        now = self._clock.monotonic()
        seen: dict[tuple[bytes, int], float] = {}

        def age_ms(entry: UploadEntry) -> int:
            revision_key = (entry.key, entry.mod_revision)
            since = seen[revision_key] = self._seen.get(revision_key, now)
            return int((now - since) * 1000)

        await uploads.clean_up_stale_uploads(self._metastore, age_ms)
        self._seen = seen  # drops uploads that changed or were deleted
