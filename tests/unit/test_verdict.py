"""What `ostraka admin status` says first."""

import asyncio
import dataclasses
from pathlib import Path
from typing import Any

import msgspec
import pytest

from ops.admin import rebuild_cli
from ops.admin.output import plain
from ops.admin.verdict import NODE_AWAY, verdict_of
from ops.cluster_options import ClusterOptions
from ops.keeper.drive_sightings import DriveSightings, read_sightings
from placement.clock import SystemClock
from placement.ids import DriveId
from placement.metastore.memory import MemoryMetastore
from storage_node.port import DriveCondition, DriveReport


def status(states: str, state: str, tolerance: int, **more: Any) -> dict[str, Any]:
    """Of six drives, by the first letters of their states."""
    words = {"u": "up", "m": "missing", "f": "full", "r": "recovering"}
    drives = [
        {
            "path": f"/mnt/d{number}",
            "id": f"{number}" * 32,
            "state": words[one],
            "shards": 1200,
            "last_seen_seconds": 1000.0 if one == "m" else None,
        }
        for number, one in enumerate(states, 1)
    ]
    told = {"drives": drives, "state": state, "tolerance": tolerance, "scheme": "4+2"}
    return {**told, "epoch": 0, "repairs_pending": 0, "duties": {}, **more}


def in_cluster(told: dict[str, Any], reason: str = "") -> dict[str, Any]:
    """The same with a drive on each machine."""
    for number, drive in enumerate(told["drives"], 1):
        drive |= {"path": f"m{number}:9100:{drive['path']}", "reason": reason}
    return told


def given_up(told: dict[str, Any], *numbers: int) -> dict[str, Any]:
    """The same in a cluster, which does not wait for these drives any more."""
    for number in numbers:
        told["drives"][number - 1]["map_state"] = "out"
    return in_cluster(told)


@pytest.mark.parametrize(
    ("told", "said", "command"),
    [
        (status("uuuuuu", "ok", 2), "All is well: 6 drives, scheme 4+2. 2 more drives may", ""),
        (
            status("uuuuuu", "degraded", 2, repairs_pending=1, moving=True),
            "Shards are moving to their new drives. Reads and writes go on. 2 more drives may",
            "ostraka admin status --watch",
        ),
        (
            status("uumuuu", "degraded", 1),
            "1 drive of 6 is away: /mnt/d3 (seen 3 h ago, 1,200 shards). Reads and writes go on. One more",
            "ostraka admin drive adopt /mnt/d3",
        ),
        (
            in_cluster(status("uummuu", "degraded", 0, epoch=7)),
            "2 drives of 6 are away: m3:9100:/mnt/d3 (seen 3 h ago",
            "ostraka admin drive adopt /mnt/d3",
        ),
        (
            in_cluster(status("uummuu", "degraded", 0, epoch=7), reason=NODE_AWAY),
            "Start m3 again. What is gone for good is given up with:",
            "ostraka admin drive out 333333333333",
        ),
        (
            given_up(status("uummuu", "degraded", 1, epoch=7, moving=True), 3),
            "1 drive of 6 is away: m4:9100:/mnt/d4",
            "ostraka admin drive adopt /mnt/d4",
        ),
        (
            given_up(status("uummuu", "ok", 2, epoch=7, moving=False), 3, 4),
            "All is well: 4 drives, scheme 4+2. 2 more drives may be lost without losing data. 2 drives that were",
            "ostraka admin drive remove 333333333333 444444444444",
        ),
        (
            status("mmmmuu", "unavailable", 0),
            "4 drives of 6 are away: /mnt/d1 (seen 3 h ago, 1,200 shards), /mnt/d2",
            "ostraka admin object lost",
        ),
        (
            status("ffffff", "read-only", 2),
            "6 drives of 6 are full: writes are refused, reads and deletes go on.",
            "ostraka admin drive add /mnt/new",
        ),
        (
            status(
                "uuuuuu",
                "degraded",
                1,
                repairs_pending=9,
                duties={"repair": {"left": 5000, "unit": "objects", "eta_seconds": 300}},
            ),
            "Lost shards are being rebuilt (5,000 objects left, done in 5 min). Reads and writes go on.",
            "ostraka admin status --watch",
        ),
        (
            status("uuuuuu", "ok", 2, duties={"snapshot": {"behind": 1.0}}),
            "nothing is deleted until you confirm",
            "ostraka admin rebuild later --put-back",
        ),
    ],
)
def test_the_first_sentence_says_what_to_do(told: Any, said: str, command: str) -> None:
    verdict = verdict_of(told, now_seconds=1000.0 + 3 * 3600)
    assert said in verdict.sentence
    assert verdict.command == command


@pytest.mark.parametrize(
    ("state", "command"),
    [("missing", "mkdir /mnt/d3"), ("failed", "mv /mnt/d3 /mnt/d3.old && mkdir /mnt/d3")],
)
def test_a_folder_that_the_store_made_needs_no_adoption(state: str, command: str) -> None:
    told = status("uumuuu", "degraded", 1)
    told["drives"][2] |= {"state": state, "made_here": True}
    verdict = verdict_of(told, now_seconds=1000.0)
    assert "filled again by itself" in verdict.sentence
    assert verdict.command == command


def test_users_text_steers_no_terminal() -> None:
    assert plain("a\x1b[2J\nb\u202e€") == "a\\x1b[2J\\nb\\u202e€"


class OneNode:
    """A node with two drives, of which one may go."""

    def __init__(self) -> None:
        self.reported = tuple(
            DriveReport(DriveId(bytes([n]) * 16), f"/d{n}", DriveCondition.UP, 10, 5, 7, 0, 0)
            for n in (1, 2)
        )

    async def reports(self) -> tuple[DriveReport, ...]:
        return self.reported


def test_drives_that_went_are_remembered_over_a_restart() -> None:
    async def scene() -> None:
        node, metastore = OneNode(), MemoryMetastore(SystemClock())

        def duty() -> DriveSightings:
            return DriveSightings(
                metastore,
                {"n1": node},  # type: ignore[dict-item]
                SystemClock(),
                placed=lambda: frozenset({"01" * 16, "02" * 16}),
                named=lambda name, path: f"{name}:{path}",
            )

        await duty().work()
        node.reported = (
            msgspec.structs.replace(node.reported[0], condition=DriveCondition.MISSING, shards=0),
        )
        await duty().work()
        seen = await read_sightings(metastore)
        assert {(one.path, one.shards) for one in seen.values()} == {("n1:/d1", 7), ("n1:/d2", 7)}

    asyncio.run(scene())


def test_the_command_to_confirm_finds_the_store_of_this_machine(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    nothing = ClusterOptions(
        etcd=None, etcd_ca=None, etcd_cert=None, etcd_key=None, cluster_key_file=None
    )
    monkeypatch.setattr(rebuild_cli, "running_stores", lambda: [tmp_path])
    monkeypatch.setattr(rebuild_cli, "settings_of", lambda cluster: None)
    assert rebuild_cli.find_store(None, nothing)[0] == tmp_path
    named = dataclasses.replace(nothing, etcd=["http://e:2379"])
    assert rebuild_cli.find_store(None, named)[0] is None
    monkeypatch.setattr(rebuild_cli, "running_stores", lambda: [tmp_path, tmp_path / "b"])
    assert rebuild_cli.find_store(None, nothing)[0] is None


def test_a_gateway_of_version_0_1_0_tells_enough_of_its_drives() -> None:
    """Gateways are upgraded last, and the command before all of them."""
    told = in_cluster(status("uuuuuu", "ok", 2))
    for drive in told["drives"]:
        del drive["shards"], drive["last_seen_seconds"]
    del told["scheme"]
    assert verdict_of(told, 2000.0).command == ""
