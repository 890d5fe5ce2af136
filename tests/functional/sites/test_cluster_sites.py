"""A cluster as a primary, as a standby, and at both ends of an offsite copy."""

from pathlib import Path

import pytest

from tests.functional.bucket_history.generator.bucket import Bucket
from tests.functional.bucket_history.generator.run import PORTABLE_STEPS, run_steps
from tests.functional.bucket_history.generator.stores import history_cluster
from tests.functional.sites.test_offsite_copy import problems
from tests.functional.sites.test_standby import fill
from tests.support.offsite_copy import catch_up, copy_in_new_store
from tests.support.site_pair import linked, read_store, site_store
from tests.support.store_process import StoreProcess
from tests.support.waiting import eventually


@pytest.mark.faults
@pytest.mark.timeout(600)
@pytest.mark.parametrize("metadata", ["etcd", "postgres"])
def test_a_cluster_and_one_machine_swap_roles(tmp_path: Path, metadata: str) -> None:
    directory = tmp_path / "cluster"
    with (
        history_cluster(directory, metadata, gateways=1) as cluster,
        site_store(tmp_path / "machine", 1) as machine,
    ):
        store = StoreProcess(
            directory, endpoint=cluster.endpoints[0], admin_url=cluster.admin_urls[0]
        )
        with linked(store, machine) as sites:
            sites.connect()
            run_steps(Bucket(store, seed=3), PORTABLE_STEPS[:20], rounds=1)
            sites.catch_up()
            # The largest transaction must leave room for the fence's condition.
            s3, names = store.client(), [{"Key": f"{number}"} for number in range(100)]
            s3.create_bucket(Bucket="many")
            for name in names:
                s3.put_object(Bucket="many", **name)
            assert "Errors" not in s3.delete_objects(Bucket="many", Delete={"Objects": names})
            machine.admin("site", "promote")
            sites.assert_equal()
            run_steps(Bucket(machine, seed=4), PORTABLE_STEPS[:20], rounds=1)
            assert not sites.catch_up(store)["kept_bucket"]
            sites.assert_equal()
            eventually(lambda: "site_is_standby" in problems(store), 30)


@pytest.mark.faults
@pytest.mark.timeout(600)
@pytest.mark.parametrize("metadata", ["etcd", "postgres"])
def test_an_offsite_copy_moves_from_one_machine_to_a_cluster_and_back(
    tmp_path: Path, metadata: str
) -> None:
    directory = tmp_path / "cluster"
    with (
        history_cluster(directory, metadata, gateways=1) as cluster,
        copy_in_new_store(tmp_path) as copy,
    ):
        store = StoreProcess(
            directory, endpoint=cluster.endpoints[0], admin_url=cluster.admin_urls[0]
        )
        with copy.new_store() as machine:
            machine.admin("kms-key", "create", "own")
            fill(machine, "first")
            copy.start(machine)
            catch_up(machine)
            store.admin(*copy.restore)
            assert read_store(store) == read_store(machine)
        copy.start(store, "--replace")
        store.client().put_object(Bucket="first", Key="large", Body=b"from the cluster")
        catch_up(store)
        with copy.restored() as machine:
            assert read_store(machine) == read_store(store)
        store.admin("offsite", "stop", "--yes")
