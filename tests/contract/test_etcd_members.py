"""Members of etcd come and go, and clients follow."""

from pathlib import Path

import pytest

from placement.errors import MetastoreUnavailable
from placement.metastore.etcd import EtcdOptions, open_etcd
from placement.metastore.interface import Put, Txn
from placement.runtime.clock import SystemClock, SystemRandomness
from tests.support.etcd_process import EtcdCluster
from tests.support.local_cluster import free_ports


async def test_members_are_added_as_learners_and_removed(etcd_cluster: EtcdCluster) -> None:
    options = EtcdOptions(etcd_cluster.endpoints)
    etcd = await open_etcd(options, clock=SystemClock(), randomness=SystemRandomness())
    try:
        api = etcd.member_api
        (first,) = await api.all()
        assert (first.name, first.learner) == ("m0", False)
        assert first.client_urls == etcd_cluster.endpoints
        added = await api.add_learner("http://127.0.0.1:1")
        (new,) = [member for member in added if member.id != first.id]
        assert (new.name, new.learner, new.peer_urls) == ("", True, ("http://127.0.0.1:1",))
        with pytest.raises(MetastoreUnavailable):
            await api.promote(new.id)  # it has not caught up
        await api.remove(new.id)
        assert await api.all() == [first]
    finally:
        await etcd.close()


async def test_unresponsive_members_are_reported(etcd_cluster: EtcdCluster) -> None:
    gone = f"http://127.0.0.1:{free_ports(1)[0]}"
    options = EtcdOptions((*etcd_cluster.endpoints, gone))
    etcd = await open_etcd(options, clock=SystemClock(), randomness=SystemRandomness())
    try:
        probes = [await etcd.maintenance.probe(address, 5.0) for address in options.addresses]
        assert [one.address for one in probes if not one.reachable] == [
            gone.removeprefix("http://")
        ]
    finally:
        await etcd.close()


async def test_client_fails_over_to_newly_listed_members(
    etcd_cluster: EtcdCluster, tmp_path: Path
) -> None:
    members = tmp_path / "members"
    gone = f"http://127.0.0.1:{free_ports(1)[0]}"
    members.write_text("\n".join(etcd_cluster.endpoints))
    options = EtcdOptions((gone,), endpoints_file=str(members))
    etcd = await open_etcd(options, clock=SystemClock(), randomness=SystemRandomness())
    try:
        assert (await etcd.txn(Txn((), (Put(b"key", b"value"),)))).succeeded
    finally:
        await etcd.close()
