"""Access log delivery: the day and the target bucket under which lines are stored."""

import asyncio
from types import SimpleNamespace
from typing import Any, cast

import pytest

from gateway.bucket_logs import delivery
from gateway.bucket_logs.delivery import BucketLogs
from gateway.context import Context
from gateway.domain.bucket_logging import DELIVERY_TIME, EVENT_TIME, LoggingTarget
from gateway.http.message import HttpRequest, RawBody
from tests.support.doubles.metadata_doubles import SeededRandomness

MIDNIGHT_SECONDS = 1_766_361_600  # 2025-12-22


def bucket(target: LoggingTarget, owner: str = "1", bucket_id: bytes = b"first   ") -> Any:
    record = SimpleNamespace(logging=target, owner=owner, region="r")
    return SimpleNamespace(name="b", bucket_id=bucket_id, record=record)


class LoggingWorker:
    """A worker that logs requests to bucket b and records the log objects that it stores."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, entry: Any) -> None:
        self.now_seconds = MIDNIGHT_SECONDS - 60
        self.stored: list[tuple[str, str, str]] = []
        self.cached = {"b": entry}
        monkeypatch.setattr(delivery, "put_service_object", self._put)
        context = SimpleNamespace(
            clock=SimpleNamespace(now_ns=lambda: self.now_seconds * 1_000_000_000),
            randomness=SeededRandomness(1),
            metadata=SimpleNamespace(
                site_fence=SimpleNamespace(seems_read_only=False),
                buckets=SimpleNamespace(cached=self.cached, read_unchecked=self._read_unchecked),
                accounts=SimpleNamespace(account=self._account),
            ),
        )
        self.logs = BucketLogs(cast("Context", context), ())

    async def _read_unchecked(self, name: str) -> Any:
        """Return a bucket whose owner is the last character of its name."""
        return SimpleNamespace(name=name, record=SimpleNamespace(owner=name[-1]))

    async def _account(self, account_id: str) -> Any:
        return SimpleNamespace(account_id=account_id, canonical_id="c")

    async def _put(self, _: object, target: Any, key: str, text: bytes) -> None:
        self.stored.append((target.name, key, text.decode()))

    def log_request(self, path: str) -> None:
        body = cast("RawBody", None)
        self.logs.write(
            HttpRequest(
                *("GET", path.encode(), {}, body),
                secure=False,
                remote="10.0.0.1",
                received_monotonic=0.0,
                request_id="ID",
                bucket="b",
                status=200,
            )
        )


@pytest.mark.parametrize(
    ("partition", "day"), [(EVENT_TIME, "2025/12/21"), (DELIVERY_TIME, "2025/12/22")]
)
def test_request_before_midnight_is_filed_by_event_or_delivery_day(
    partition: str, day: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Lines are buffered for minutes, so they may be stored on the next day."""

    async def scenario() -> list[str]:
        it = LoggingWorker(monkeypatch, bucket(LoggingTarget(bucket="logs-1", partition=partition)))
        it.log_request("/b/k")
        it.now_seconds = MIDNIGHT_SECONDS + 60
        await it.logs.close()
        return [key for _, key, _ in it.stored]

    assert [key.rpartition("/")[0] for key in asyncio.run(scenario())] == [f"1/r/b/{day}"]


def test_recreated_bucket_does_not_get_its_predecessors_log_lines(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def scenario() -> list[tuple[str, bool, bool]]:
        it = LoggingWorker(monkeypatch, bucket(LoggingTarget(bucket="logs-1")))
        it.log_request("/b/secret")
        it.cached["b"] = bucket(LoggingTarget(bucket="logs-2"), "2", b"second  ")
        it.log_request("/b/other")
        await it.logs.close()
        return [(name, "secret" in text, "other" in text) for name, _, text in it.stored]

    assert sorted(asyncio.run(scenario())) == [("logs-1", True, False), ("logs-2", False, True)]
