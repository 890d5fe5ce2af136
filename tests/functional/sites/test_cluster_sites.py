"""A cluster as the primary of one machine, and then as its standby."""

from pathlib import Path

import pytest

from tests.functional.bucket_history.generator.bucket import Bucket
from tests.functional.bucket_history.generator.run import PORTABLE_STEPS, run_steps
from tests.functional.bucket_history.generator.stores import history_cluster
from tests.support.site_pair import linked, site_store
from tests.support.store_process import StoreProcess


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
            codes = {each["code"] for each in store.admin("status")["health"]["problems"]}
            assert "site_is_standby" in codes
