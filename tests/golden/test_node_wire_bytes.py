"""Golden bytes of node messages. Processes of two versions may talk to each other."""

import msgspec
import pytest

from placement.errors import ProtocolError
from placement.ids import BlobId, DriveId
from placement.metastore.interface import Put, key_absent_condition
from storage_node.interface import (
    DriveCondition,
    DriveReport,
    PutShardRequest,
    ShardId,
    ShardInfo,
    ShardOutcome,
    StagedShard,
)
from storage_node.rpc import wire
from storage_node.rpc.put_and_commit import PutAndCommitMessage
from storage_node.rpc.wire import MessageDecoder, NodeVerb
from storage_node.scrub_step import ScrubPosition, ScrubRequest

DRIVE, BLOB = DriveId(b"d" * 16), BlobId(b"b" * 16)
SHARD = ShardId(BLOB, 3)
PUT = PutShardRequest(DRIVE, BLOB, 3, b"env", 0, 13)
INFO = ShardInfo(DRIVE, SHARD, 70_000, b"env", 1.5)
REPORT = DriveReport(
    DRIVE, "/d1", DriveCondition.FULL, 1 << 40, 1 << 39, 7, 1, 2, "full", 1.5, "a", 5
)

D, B = "c410" + "64" * 16, "c410" + "62" * 16
"""These are a drive ID and a blob ID in MessagePack, each 16 bytes of binary."""

MESSAGES = [
    (NodeVerb.PUT, [PUT], f"01 91 96 {D} {B} 03 c403656e76 00 0d"),
    (NodeVerb.OPEN, [(DRIVE, BLOB, 3)], f"01 91 93 {D} {B} 03"),
    (NodeVerb.APPEND, (DRIVE, 300), f"01 92 {D} cd012c"),
    (
        NodeVerb.COMMIT,
        [(DRIVE, 300, b"env", 1 << 20)],
        f"01 91 94 {D} cd012c c403656e76 ce00100000",
    ),
    (NodeVerb.ABORT, [(DRIVE, 1)], f"01 91 92 {D} 01"),
    (NodeVerb.GET, [(DRIVE, BLOB, 3, 8, 9)], f"01 91 95 {D} {B} 03 08 09"),
    (NodeVerb.LOCATE, [BLOB], f"01 91 {B}"),
    (NodeVerb.HOLDERS, [BLOB], f"01 91 {B}"),
    (NodeVerb.ARRIVALS, ({DRIVE: b"m"}, 100), f"01 92 81 {D} c4016d 64"),
    (NodeVerb.STAT, ([(DRIVE, BLOB, 3)], True), f"01 92 91 93 {D} {B} 03 c3"),
    (NodeVerb.DELETE, [(DRIVE, BLOB, 3)], f"01 91 93 {D} {B} 03"),
    (NodeVerb.BEGIN_TERM, 300, "01 cd012c"),
    (NodeVerb.ADOPT, (DRIVE, True), f"01 92 {D} c3"),
    (NodeVerb.DELETE_SURPLUS, (300, [(DRIVE, BLOB, 3)]), f"01 92 cd012c 91 93 {D} {B} 03"),
    (NodeVerb.LIST, (DRIVE, b"", 0, 100), f"01 94 {D} c400 00 64"),
    (NodeVerb.REPORT_DAMAGE, (DRIVE, BLOB, 3), f"01 93 {D} {B} 03"),
    (
        NodeVerb.SCRUB,
        (DRIVE, ScrubRequest(ScrubPosition(1, 64), 1.0, 7, 100)),
        f"01 92 {D} 94 97 01 40 90 c2 c400 c400 00 cb3ff0000000000000 07 64",
    ),
    (NodeVerb.DAMAGED, 10, "01 0a"),
    (NodeVerb.REPORTS, None, "01 c0"),
    (NodeVerb.REPORTS, 3, "01 03"),
    (NodeVerb.REPORTS, wire.REPORT_FIELDS_ADDED, "01 04"),
    (
        NodeVerb.PUT_AND_COMMIT,
        [PutAndCommitMessage([PUT], (key_absent_condition(b"k"),), (Put(b"k", b"v"),), (), 13)],
        f"01 91 95 91 96 {D} {B} 03 c403656e76 00 0d 91 95 c4016b 02 00 00 c0 91 94 00 c4016b c40176 00 90 0d",
    ),
]


@pytest.mark.parametrize(("verb", "message", "expected"), MESSAGES)
def test_request_bytes_are_stable(verb: NodeVerb, message: object, expected: str) -> None:
    assert wire.encode(message) == bytes.fromhex(expected), verb.name


def test_verbs_and_outcomes_keep_their_numbers() -> None:
    assert {verb.name: verb.value for verb in NodeVerb} == {
        "PUT": 1, "OPEN": 2, "APPEND": 3, "COMMIT": 4, "ABORT": 5, "GET": 6, "LOCATE": 7,
        "STAT": 8, "DELETE": 9, "LIST": 10, "REPORT_DAMAGE": 11, "DAMAGED": 12, "REPORTS": 13,
        "STATS": 14, "PUT_AND_COMMIT": 15, "BEGIN_TERM": 16, "DELETE_SURPLUS": 17,
        "ADOPT": 18, "HOLDERS": 19, "HOLDERS_ON": 20, "SHARD_KEYS": 21, "BEGIN_RANGE_TERM": 22,
        "ARRIVALS": 23, "CLIENT_READS": 30, "SCRUB": 31, "ECHO": 32, "TIME_FLUSH": 33,
        "WAIT_FOR_TROUBLE": 40, "SEARCH": 27,
    }  # fmt: skip
    assert {outcome.name: outcome.value for outcome in ShardOutcome} == {
        "STORED": 0, "DRIVE_FAILED": 1, "DRIVE_FULL": 2, "MISSING": 3, "DAMAGED": 4, "DONE": 5,
    }  # fmt: skip
    assert [(error.name, error.value) for error in wire.NodeErrorCode] == [
        ("BUSY", 16),
        ("BAD_REQUEST", 17),
        ("NO_SUCH_DRIVE", 18),
        ("TERM_IS_OVER", 19),
    ]


def test_response_bytes_are_stable() -> None:
    assert wire.encode_outcomes(list(ShardOutcome)) == bytes.fromhex("01 00 01 02 03 04 05")
    assert wire.encode_outcomes([ShardOutcome.STORED] * 3) == bytes.fromhex("01 00 00 00")
    info = f"96 {D} {B} 03 ce00011170 c403656e76 cb3ff8000000000000"
    assert wire.encode(wire.info_to_wire(INFO)) == bytes.fromhex(f"01 {info}")
    assert wire.encode(wire.info_or_outcome_to_wire(ShardOutcome.MISSING)) == bytes.fromhex("01 03")
    keys = b"b" * 16 + b"\3" + b"b" * 16 + b"\4"
    holders = bytes.fromhex(f"01 91 92 {D} c422 {keys.hex()}")
    assert wire.encode([(DRIVE, keys)]) == holders
    assert wire.holders_from_wire([(DRIVE, keys)], [BLOB]) == ([(DRIVE, 3), (DRIVE, 4)],)
    for wrong in (keys[1:], b"c" * 17):
        with pytest.raises(ProtocolError):
            wire.holders_from_wire([(DRIVE, wrong)], [BLOB])
    staged = StagedShard(DRIVE, SHARD, 300, "/d1/tmp/1")
    assert wire.encode(wire.staged_to_wire(staged)) == bytes.fromhex(
        "01 92 cd012c a9" + b"/d1/tmp/1".hex()
    )
    fields = (
        f"{D} a3{b'/d1'.hex()} a4{b'full'.hex()} cf0000010000000000 cf0000008000000000"
        f" 07 01 02 a4{b'full'.hex()}"
    )
    added = ["", " cb3ff8000000000000", " cb3ff8000000000000 a161", " cb3ff8000000000000 a161 05"]
    for number, bytes_added in enumerate(added):
        report = wire.encode(wire.report_to_wire(REPORT, added=number))
        assert report == bytes.fromhex(f"01 9{9 + number:x} {fields}{bytes_added}")


def test_responses_round_trip() -> None:
    assert wire.decode_outcomes(bytes.fromhex("01 00 01 02 03 04 05"), 6) == tuple(ShardOutcome)
    infos: MessageDecoder[wire.InfoTuple] = MessageDecoder(wire.InfoTuple)
    assert wire.info_from_wire(infos(wire.encode(wire.info_to_wire(INFO)))) == INFO
    reports: MessageDecoder[wire.DriveReportMessage] = MessageDecoder(wire.DriveReportMessage)
    late = wire.encode(wire.report_to_wire(REPORT, added=wire.REPORT_FIELDS_ADDED))
    assert wire.report_from_wire(reports(late)) == REPORT
    early = wire.encode(wire.report_to_wire(REPORT, added=0))
    report = wire.report_from_wire(reports(early))
    assert report == msgspec.structs.replace(REPORT, busy=0.0, repairs="", device=0)
    assert wire.info_or_outcome_from_wire(3) is ShardOutcome.MISSING


@pytest.mark.parametrize(
    "data",
    [
        "",
        "00",
        "02 00",
        "01",
        "01 93",
        f"01 93 {D} {B}",
        f"01 93 {D} {B} a161",
        f"01 93 {D} {B} 03 00",
    ],
)
def test_invalid_bytes_are_rejected(data: str) -> None:
    shards: MessageDecoder[wire.ShardTuple] = MessageDecoder(wire.ShardTuple)
    with pytest.raises(ProtocolError):
        shards(bytes.fromhex(data))


@pytest.mark.parametrize("data", ["", "01", "01 00 00", "02 00", "01 06", "01 ff"])
def test_unknown_outcomes_are_rejected(data: str) -> None:
    with pytest.raises(ProtocolError):
        wire.decode_outcomes(bytes.fromhex(data), 1)


def test_conditions_and_outcomes_of_a_newer_node_are_rejected() -> None:
    with pytest.raises(ProtocolError):
        wire.outcome_from_wire(6)
    reports: MessageDecoder[wire.DriveReportMessage] = MessageDecoder(wire.DriveReportMessage)
    message = reports(wire.encode(wire.report_to_wire(REPORT, added=0)))
    with pytest.raises(ProtocolError):
        wire.report_from_wire(msgspec.structs.replace(message, condition="melting"))
