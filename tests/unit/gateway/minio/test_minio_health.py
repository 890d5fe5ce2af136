"""MinIO's cluster health checks report whether reads and writes work."""

from collections.abc import Collection
from unittest.mock import Mock

import pytest

from gateway.minio.health import MinioHealth
from placement.cluster_map import ClusterMap, MapDrive
from placement.ids import DriveId, Epoch, Slot
from placement.schemes import Scheme
from tests.support.doubles.gateway_app import context_of, s3_request
from tests.support.doubles.metadata_doubles import Rig

DRIVES = tuple(
    MapDrive(Slot(number), DriveId(bytes([number]) * 16), f"m{number // 4}", f"m{number // 4}", "z")
    for number in range(12)
)
"""Three machines with four drives each."""


def health_of(rig: Rig, offline: Collection[int] = (), full: Collection[int] = ()) -> MinioHealth:
    context = context_of(rig)
    context.objects = Mock()
    context.objects.topology.configure_mock(
        map=ClusterMap(Epoch(1), DRIVES, Scheme(4, 2)),
        offline=frozenset(DRIVES[number].drive_id for number in offline),
        health=Mock(writable=frozenset(range(len(DRIVES))).difference(offline, full)),
    )
    return MinioHealth(context)


async def status_of(health: MinioHealth, path: str, **query: str) -> int:
    request = s3_request(key=f"health/{path}")
    request.query.update(query)
    return (await health(request)).status


@pytest.mark.parametrize(
    ("offline", "full", "statuses"),
    [
        ((), (), [200, 200]),
        (range(4), (), [200, 200]),  # a machine holds only two shards of each partition
        (range(5), (), [503, 503]),
        ((), range(9), [200, 200]),
        ((), range(10), [200, 503]),
    ],
)
async def test_checks_follow_the_drives(
    offline: Collection[int], full: Collection[int], statuses: list[int]
) -> None:
    health = health_of(Rig(), offline, full)
    assert [await status_of(health, path) for path in ("cluster/read", "cluster")] == statuses
    assert await status_of(health, "cluster", maintenance="true") == 412


async def test_metadata_is_checked_once_a_second(monkeypatch: pytest.MonkeyPatch) -> None:
    rig = Rig()
    health, began = health_of(rig), rig.clock.monotonic()
    monkeypatch.setattr(rig.clock, "monotonic", lambda: began)
    assert await status_of(health, "cluster") == 200
    rig.faulty.unreachable = True
    assert await status_of(health, "cluster") == 200
    monkeypatch.setattr(rig.clock, "monotonic", lambda: began + 1)
    assert await status_of(health, "cluster/read") == 503
    assert await status_of(health, "live") == 200
