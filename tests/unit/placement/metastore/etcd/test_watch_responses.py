"""Large watch responses: how the client splits them, and what it does if etcd cannot send one."""

from typing import Any
from unittest.mock import Mock

import pytest

from placement.metastore.etcd import EtcdOptions, frames, watch_responses
from placement.metastore.etcd.calls import ResponseStream
from placement.metastore.etcd.errors import CallFailed, StatusCode
from placement.metastore.etcd.stubs import rpc_pb2 as pb
from placement.metastore.etcd.watch import WatchRange, watch
from placement.runtime.clock import SystemClock

UNKNOWN_FIELDS = b"\xa0\x06\x81\x01" + b"\xa1\x06" + bytes(8) + b"\xa5\x06" + bytes(4)
HEADER_REVISION = 999


def encode_response(*revisions, fragment=False):
    """Encode a response with an event per revision, and with fields that a later etcd might add."""
    events = [{"kv": {"mod_revision": n, "value": b"\xff" * 30 * n}} for n in revisions]
    header = {"revision": HEADER_REVISION}
    response = pb.WatchResponse(header=header, events=events, fragment=fragment)
    return frames.encode_message(response.SerializeToString() + UNKNOWN_FIELDS)


class ScriptedEtcd:
    """Each stream of the script sends its bytes, and then fails with its error."""

    closed, address = False, "etcd"

    def __init__(self, *script):
        self.preferred = self.streams = self
        self.script, self.requests = list(script), []

    async def open(self, path, message, *, metadata):
        self.requests.append(pb.WatchRequest.FromString(message).create_request)
        data, error = self.script.pop(0)
        stream = ResponseStream(Mock(), 1, 0)
        stream.receive(frames.Frame(frames.DATA, 0, 1, encode_response() + data))
        stream.future.set_exception(error)
        return stream

    async def read(self, method, message):
        """Confirm that no revision is compacted."""

    def avoid(self, member):
        """There is no other member."""

    async def assert_delivers(self: Any, revisions):
        """Watch from revision 3 to the progress notification, and expect only whole revisions."""
        options = EtcdOptions(("http://etcd:1",))
        batches, seen = watch(self, options, SystemClock(), WatchRange(b"k"), 3), []
        async for batch in batches:
            seen += [event.kv.mod_revision for event in batch.events]
            assert seen == [n for n in revisions if n <= batch.revision]
            if batch.revision == HEADER_REVISION:
                break
        await batches.aclose()  # type: ignore[attr-defined]


def lost():
    return CallFailed(StatusCode.UNAVAILABLE, "the connection was lost")


async def test_revisions_stay_whole_wherever_a_response_is_split(monkeypatch):
    data = encode_response(2, 2) + encode_response(3, 4, 4, 5, fragment=True)
    data += encode_response(5, 6, 6) + encode_response()
    for size in range(1, 600):
        monkeypatch.setattr(watch_responses, "FRAGMENT_BYTES", size)
        await ScriptedEtcd((data, lost())).assert_delivers([3, 4, 4, 5, 5, 6, 6])


async def test_a_watch_resumes_after_the_last_whole_revision_of_a_broken_response(monkeypatch):
    monkeypatch.setattr(watch_responses, "FRAGMENT_BYTES", 50)
    etcd = ScriptedEtcd(
        (encode_response(3, 4, 5, 5, 5)[:-60], lost()),
        (encode_response(4, 5, 5, 5) + encode_response(), lost()),
    )
    await etcd.assert_delivers([3, 4, 5, 5, 5])
    assert [request.start_revision for request in etcd.requests] == [2, 4]


@pytest.mark.parametrize(
    "details",
    [
        "trying to send message larger than max (2350000000 vs. 2147483647)",
        "grpc: message too large (5000000000 bytes)",
    ],
)
async def test_a_watch_requests_fragments_only_after_a_response_was_too_large(details):
    etcd = ScriptedEtcd(
        (b"", CallFailed(StatusCode.RESOURCE_EXHAUSTED, details)),
        (encode_response(3, fragment=True) + encode_response(3), lost()),
        (encode_response(3, 3, 4) + encode_response(), lost()),
    )
    await etcd.assert_delivers([3, 3, 4])
    assert [request.fragment for request in etcd.requests] == [False, True, False]


async def test_a_watch_stops_requesting_fragments_after_the_first_small_response():
    too_large = CallFailed(StatusCode.RESOURCE_EXHAUSTED, "grpc: message too large")
    large = encode_response(3, fragment=True) + encode_response(3)
    etcd = ScriptedEtcd(
        (b"", too_large),
        (encode_response(2) + large + encode_response(4) + encode_response(), lost()),
        (encode_response(4) + encode_response(), lost()),
    )
    await etcd.assert_delivers([3, 3, 4])
    streams = [(request.start_revision, request.fragment) for request in etcd.requests]
    assert streams == [(2, False), (2, True), (4, False)]
