"""Gateway readiness. A full store stays ready, so that clients can read and delete."""

import asyncio
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import pytest

from ops.admin.backend.cluster import ClusterDeployment
from ops.admin.backend.serve import ServeDeployment
from placement.errors import MetastoreUnavailable
from storage_node.interface import DriveCondition

UP, FULL, FAILED = DriveCondition.UP, DriveCondition.FULL, DriveCondition.FAILED


def clients(conditions: list[DriveCondition]) -> Any:
    """Return fake clients of a store with m = 2 whose drives have these conditions."""
    drives = [SimpleNamespace(slot=slot, drive_id=slot) for slot in range(len(conditions))]
    reports = [SimpleNamespace(condition=condition) for condition in conditions]
    return SimpleNamespace(
        metastore=AsyncMock(),
        uses_single_metastore=True,
        node=SimpleNamespace(reports=AsyncMock(return_value=reports)),
        topology=SimpleNamespace(
            map=SimpleNamespace(drives=drives, scheme=SimpleNamespace(m=2)),
            health=SimpleNamespace(
                writable=frozenset(slot for slot, one in enumerate(conditions) if one is UP)
            ),
            offline=frozenset(slot for slot, one in enumerate(conditions) if one is FAILED),
        ),
    )


@pytest.mark.parametrize("backend", [ClusterDeployment, ServeDeployment])
@pytest.mark.parametrize(
    ("conditions", "ready"),
    [
        ([UP] * 6, True),
        ([FULL] * 6, True),
        ([FULL, FULL, UP, FAILED, FAILED, FAILED], True),
        ([FULL, UP, FAILED, FAILED, FAILED, FAILED], False),
    ],
)
def test_gateway_stays_ready_with_full_drives(
    backend: Any, conditions: list[DriveCondition], ready: bool
) -> None:
    surveyor = SimpleNamespace(recent_clock_offsets=dict)
    gateway = SimpleNamespace(_clients=clients(conditions), _surveyor=surveyor)
    reason = asyncio.run(backend.why_unready(gateway))
    assert reason == (
        "" if ready else "2 of 6 drives are online, but 3 are needed: see `ostraka admin status`"
    )


def test_metadata_outage_is_not_reported_as_missing_drives() -> None:
    """A message that blames the drives while etcd is down misleads the operator."""
    gateway = SimpleNamespace(_clients=clients([UP] * 6))
    gateway._clients.metastore.range.side_effect = MetastoreUnavailable("gone")
    assert "etcd does not respond" in asyncio.run(ClusterDeployment.why_unready(gateway))  # type: ignore[arg-type]
    gateway._clients.metastore.compact.side_effect = MetastoreUnavailable("gone")
    assert "storage process" in asyncio.run(ServeDeployment.why_unready(gateway))  # type: ignore[arg-type]
