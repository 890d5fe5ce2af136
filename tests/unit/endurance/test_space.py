"""The endurance test's rule for the space that must return."""

from pathlib import Path

from tests.endurance.space import DriveContents, describe_leftovers

MIB = 1 << 20


def contents(size_mib: int, logs_mib: int, shards: range) -> DriveContents:
    keys = frozenset((Path("drive"), number.to_bytes(4)) for number in shards)
    return DriveContents(size_mib * MIB, logs_mib * MIB, keys)


def test_only_bookkeeping_and_the_canary_may_remain() -> None:
    empty, at_deletion = contents(25, 3, range(0)), contents(900, 200, range(1000))
    assert not describe_leftovers(empty, at_deletion, contents(40, 500, range(1000, 1040)), 6)
    for name, now in {
        "one old shard": contents(25, 3, range(1)),
        "many new shards": contents(25, 3, range(1000, 2000)),
        "one segment that is not compacted": contents(25 + 64, 3, range(0)),
        "logs that keep growing": contents(25, 700, range(0)),
    }.items():
        assert describe_leftovers(empty, at_deletion, now, 6), name
