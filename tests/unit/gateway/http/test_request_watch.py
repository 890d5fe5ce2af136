"""Requests that operators watch: `ostraka admin trace` and `top`."""

import msgspec

from gateway.http.request_watch import (
    BUFFERED_REQUESTS_MAX,
    STATS_ENTRIES_MAX,
    WATCHER_TIMEOUT_SECONDS,
    WATCHERS_MAX,
    RequestTraceCollector,
    TracedRequest,
    TraceFilter,
    TracePoll,
)
from ops.cli.admin.requests import drive_activity_between, request_line
from ops.monitoring.metrics import DriveCounts
from tests.support.doubles.fake_clock import FakeClock
from tests.support.doubles.http_doubles import finished_request


def test_watcher_gets_matching_requests_once_without_secrets() -> None:
    watch = RequestTraceCollector(FakeClock())
    slow = TracePoll(
        "slow", filter=TraceFilter(bucket="b", key_prefix="a/", status="5", slower_ms=100)
    )
    every = TracePoll("all")
    for poll in (slow, every):
        assert watch.collect(poll).requests == []
    assert watch.is_on
    watch.record_request(finished_request(key="a/1", status=503, total_seconds=0.2))
    watch.record_request(finished_request(key="a/2", status=503, total_seconds=0.05))
    watch.record_request(finished_request(key="b/3", status=503, total_seconds=0.2))
    watch.record_request(finished_request(key="a/4", status=200, total_seconds=0.2))
    assert [seen.key for seen in watch.collect(slow).requests] == ["a/1"]
    seen = watch.collect(every).requests
    assert [one.key for one in seen] == ["a/1", "a/2", "b/3", "a/4"]
    assert "0123" not in repr(seen)
    assert "s3cret" not in repr(seen)
    assert watch.collect(every).requests == []


def test_watch_is_bounded_and_expires() -> None:
    clock = FakeClock()
    watch = RequestTraceCollector(clock)
    for number in range(WATCHERS_MAX + 5):
        watch.collect(TracePoll(str(number)))
    last = TracePoll(str(WATCHERS_MAX + 4))
    for _ in range(BUFFERED_REQUESTS_MAX + 3):
        watch.record_request(finished_request())
    sample = watch.collect(last)
    assert (len(sample.requests), sample.lost) == (BUFFERED_REQUESTS_MAX, 3)
    clock.seconds += WATCHER_TIMEOUT_SECONDS + 1
    watch.record_request(finished_request())
    assert not watch.is_on, "after polling stops, nothing is recorded"


def test_counts_are_by_operation_and_bucket_and_bounded() -> None:
    watch = RequestTraceCollector(FakeClock())
    poll = TracePoll("top", counts=True)
    watch.collect(poll)
    for number in range(STATS_ENTRIES_MAX + 10):
        watch.record_request(
            finished_request(bucket=f"b{number}", status=404 if number == 0 else 200, bytes_out=5)
        )
    watch.record_request(finished_request(bucket="b0", total_seconds=2.0))
    stats_by_key = {
        (operation, bucket): stats for operation, bucket, stats in watch.collect(poll).stats
    }
    assert len(stats_by_key) == STATS_ENTRIES_MAX + 1
    first = stats_by_key["GetObject", "b0"]
    assert (first.requests, first.errors, first.slowest_seconds) == (2, 1, 2.0)
    assert stats_by_key["…", "…"].requests == 10


def test_object_key_cannot_forge_a_trace_line() -> None:
    fields = {
        "at_ms": 0, "request_id": "ID1", "remote": "", "operation": "PutObject", "bucket": "b",
        "key": "a\n00:00 ID2 \x1b[31mfine", "status": 503, "error_code": "SlowDown", "bytes_in": 2 << 20,
        "bytes_out": 10, "total_ms": 12.3456, "access_key": "", "first_byte_ms": 1.0,
    }  # fmt: skip
    assert request_line(msgspec.convert(fields, TracedRequest)) == (
        "00:00:00.000Z ID1 - PutObject b/a\\n00:00 ID2 \\x1b[31mfine 503 SlowDown 12.3 ms"
        " in 2 MiB out 10 B"
    )


def test_drive_stats_are_deltas_since_the_last_sample() -> None:
    before = [
        {"drive": "d1", "operations": {"put": 5}, "bytes": {"put": 50}, "seconds": {"put": 1}}
    ]
    now = [
        {
            "drive": "d1",
            "operations": {"put": 7, "get": 1},
            "bytes": {"put": 70},
            "seconds": {"put": 2},
        }
    ]
    assert msgspec.to_builtins(
        drive_activity_between(*(msgspec.convert(one, list[DriveCounts]) for one in (before, now)))
    ) == [{"drive": "d1", "operations": 3, "bytes": 20, "seconds": 1}]
