"""Merges the finished requests of a gateway's workers, for `ostraka admin trace` and `top`."""

from collections.abc import Sequence

import msgspec

from gateway.app import HEALTH_OPERATION
from gateway.http.request_watch import OperationStats, TracedRequest, TraceSample
from gateway.minio.admin.service import MINIO_ADMIN_OPERATION
from ops.monitoring.metrics import DriveCounts


class TracedRequests(msgspec.Struct, frozen=True):
    """Requests in the order in which they finished. `lost` counts those that were dropped."""

    requests: list[TracedRequest]
    lost: int


class RequestTally(msgspec.Struct):
    """The totals of the requests with one operation on one bucket."""

    operation: str
    bucket: str
    requests: int = 0
    errors: int = 0
    bytes_in: int = 0
    bytes_out: int = 0
    seconds: float = 0.0
    slowest_seconds: float = 0.0

    def add(self, other: RequestTally | OperationStats) -> None:
        self.requests += other.requests
        self.errors += other.errors
        self.bytes_in += other.bytes_in
        self.bytes_out += other.bytes_out
        self.seconds += other.seconds
        self.slowest_seconds = max(self.slowest_seconds, other.slowest_seconds)


class RequestTallies(msgspec.Struct, frozen=True):
    """The request totals since a client's previous poll, and each drive's running totals."""

    tallies: list[RequestTally] = msgspec.field(name="places")
    drives: tuple[DriveCounts, ...]


def merge_requests(samples: Sequence[TraceSample]) -> TracedRequests:
    requests = [request for sample in samples for request in sample.requests]
    requests.sort(key=lambda request: request.at_ms)
    return TracedRequests(requests, sum(sample.lost for sample in samples))


def merge_tallies(samples: Sequence[TraceSample]) -> list[RequestTally]:
    totals: dict[tuple[str, str], RequestTally] = {}
    for sample in samples:
        for operation, named, counts in sample.stats:
            # The paths of MinIO's own APIs begin with /minio, which is not a bucket.
            bucket = "" if operation in (HEALTH_OPERATION, MINIO_ADMIN_OPERATION) else named
            totals.setdefault((operation, bucket), RequestTally(operation, bucket)).add(counts)
    return list(totals.values())
