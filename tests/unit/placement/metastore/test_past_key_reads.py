"""A standby reads thousands of single keys at an earlier revision, which must not slow its primary."""

from unittest.mock import Mock, patch

from placement.metastore.interface import KeyValue, Range
from placement.metastore.recent_revisions import KeyChangeStates, RecentRevisions
from placement.metastore.transactions import read_range


def test_later_changes_are_replayed_once_for_each_reader() -> None:
    recent, space = RecentRevisions(1), Mock(scan=lambda *_: [])
    deleted = [KeyValue(b"%d" % number, b"value", 1, 1, 1) for number in range(100)]
    for revision, kv in enumerate(deleted, 3):
        recent.append(revision, [KeyChangeStates(kv.key, kv, None)])
    with patch.object(recent, "undo", wraps=recent.undo) as undo:
        for kv in deleted:
            for revision in (1, 2):
                assert read_range(
                    space, recent, Range(kv.key, revision=revision), 102, 102
                ).kvs == (kv,)
    assert sum(call.args[1] - call.args[0] for call in undo.call_args_list) == 101 + 100
