"""Injects errors, delays and dropped connections into a sandbox's responses."""

from collections.abc import Callable
from functools import partial

from pytest_ostraka.controls import ControlClient


class Fault:
    """An injected fault."""

    def __init__(self, count: Callable[[], int]) -> None:
        self._fetch_fired_count = count

    @property
    def fired(self) -> int:
        """The number of requests that the fault has affected. It stays readable after `clear`."""
        return self._fetch_fired_count()


class Faults:
    """The faults of a sandbox. The plugin clears them after each test."""

    def __init__(self, controls: ControlClient) -> None:
        self._controls = controls
        self._counts: dict[int, int] = {}
        self._has_faults = False

    def inject(
        self,
        error: str = "",
        *,
        operation: str = "",
        bucket: str = "",
        prefix: str = "",
        times: int | None = None,
        delay: float = 0.0,
        status: int | None = None,
        drop: bool = False,
        after: bool = False,
    ) -> Fault:
        """Affect the next `times` matching requests, or all of them until the faults are cleared.

        `operation` (such as "PutObject"), `bucket` and the key's `prefix` select the requests. Each
        waits for `delay` seconds, and then gets the S3 `error`, loses its connection (`drop`) or
        succeeds. `status` is needed for an error code that the store does not know. With `after`,
        the request is executed first, so that only its response is affected.
        """
        added = self._controls.call(
            "add-fault",
            error=error,
            operation=operation,
            bucket=bucket,
            prefix=prefix,
            times=times,
            delay=delay,
            status=status,
            drop=drop,
            after=after,
        )
        self._has_faults = True
        return Fault(partial(self._fetch_fired_count, added["id"]))

    def clear(self) -> None:
        """Remove all faults. Requests that they are still delaying lose their connections."""
        self._update_counts("clear-faults")
        self._has_faults = False

    def _fetch_fired_count(self, fault_id: int) -> int:
        self._update_counts("list-faults")
        return self._counts[fault_id]

    def _update_counts(self, control: str) -> None:
        if self._has_faults:
            faults = self._controls.call(control)["faults"]
            self._counts.update({fault["id"]: fault["fired"] for fault in faults})
