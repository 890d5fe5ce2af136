"""`ostraka admin init`."""

from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock

import msgspec
import pytest
from typer.testing import CliRunner

from ops.admin import cluster as cluster_admin
from ops.cli.admin.main import admin
from ops.config.credentials import Credentials, Secret
from ops.config.process_settings import ClusterSettings
from ops.errors import OperationFailed
from ops.store.cluster_settings import ClusterStores
from placement.cluster_map import ClusterMap
from placement.membership.registrar import NodeRegistrar
from placement.runtime.clock import SystemClock
from tests.support.doubles.membership import drive, node
from tests.support.doubles.memory_metastore import MemoryMetastore


async def test_init_timeout_reports_the_missing_drives(monkeypatch: pytest.MonkeyPatch) -> None:
    metastore = MemoryMetastore(SystemClock())

    async def opened(*_: Any) -> ClusterStores:
        return ClusterStores(metastore, metastore, None, AsyncMock())  # type: ignore[arg-type]

    monkeypatch.setattr(cluster_admin, "open_cluster", opened)
    registrar = NodeRegistrar(metastore, node(), SystemClock())
    await registrar.start([drive()])
    settings = ClusterSettings(etcd=[], cluster_key=bytes(32))
    credentials = Credentials("an-access-key", Secret("a-secret-of-some-length"))
    with pytest.raises(
        OperationFailed, match=r"^1 of 3 drives .* 0\.1 s \(nodes: n1:9100 with 1\)$"
    ):
        await cluster_admin.init(settings, credentials, scheme=None, drives=3, wait_seconds=0.1)
    await registrar.close()


def test_unwritable_credentials_file_is_rejected_before_the_cluster_is_created(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    """The credentials are shown only once, and the new cluster is inaccessible without them."""
    key, used = tmp_path / "cluster.key", tmp_path / "used.json"
    assert CliRunner().invoke(admin, ["key", str(key)]).exit_code == 0
    used.write_text("of another cluster")

    async def made(*_: Any, **__: Any) -> None:
        raise AssertionError("the cluster was created before the check")

    monkeypatch.setattr(cluster_admin, "init", made)
    for file in (tmp_path / "none" / "root.json", tmp_path, used):
        options = ["--etcd", "http://127.0.0.1:1", "--cluster-key-file", str(key)]
        done = CliRunner().invoke(admin, ["init", *options, "--credentials-file", str(file)])
        assert done.exit_code == 2
        assert str(file) in done.stderr
    assert used.read_text() == "of another cluster"
    refused = CliRunner().invoke(admin, ["key", str(tmp_path / "none" / "cluster.key")])
    assert refused.exit_code == 1
    assert "No such file" in refused.stderr


async def test_drives_with_data_get_a_new_map_only_with_discard_data(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The drives' map was lost with etcd. Under a new map, the sweep would delete all their
    data.
    """
    metastore = MemoryMetastore(SystemClock())

    async def opened(*_: Any) -> ClusterStores:
        return ClusterStores(metastore, metastore, None, AsyncMock())  # type: ignore[arg-type]

    async def stays_open() -> None:
        pass

    monkeypatch.setattr(cluster_admin, "open_cluster", opened)
    monkeypatch.setattr(metastore, "close", stays_open)
    registrar = NodeRegistrar(metastore, node(), SystemClock())
    await registrar.start([msgspec.structs.replace(drive(), holds_shards=True)])
    settings = ClusterSettings(etcd=[], cluster_key=bytes(32))
    credentials = Credentials("AN_ACCESS_KEY", Secret("a-secret-of-some-length"))

    async def init(*, discard_data: bool) -> ClusterMap:
        return await cluster_admin.init(
            settings,
            credentials,
            scheme=None,
            drives=1,
            wait_seconds=1,
            discard_data=discard_data,
        )

    with pytest.raises(
        OperationFailed, match="1 drives hold data of a cluster whose metadata is lost"
    ):
        await init(discard_data=False)
    first = await init(discard_data=True)
    assert (first.epoch, first.partition_count) == (1, 16384)
    await registrar.close()
