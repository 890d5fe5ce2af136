"""Destroys a busy store at a random moment, and holds its copy in MinIO to the last reported time."""

import shutil
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.functional.bucket_history.generator.bucket import Bucket
from tests.functional.bucket_history.generator.record_damage import damage_records
from tests.functional.bucket_history.generator.run import ALL_STEPS, run_steps
from tests.functional.bucket_history.generator.stores import generator_store
from tests.functional.sites.test_site_loss import Disturbances, assert_survived
from tests.support.minio_process import needs_minio
from tests.support.offsite_copy import QUICK_OFFSITE, OffsiteCopy, await_offsite, catch_up
from tests.support.site_pair import QUICK_SITES

SEEDS = [
    pytest.param(n, marks=pytest.mark.soak if n > 1 else pytest.mark.faults) for n in range(1, 8)
]


@needs_minio
@pytest.mark.timeout(600)
@pytest.mark.parametrize("seed", SEEDS)
def test_everything_up_to_the_reported_time_is_restored(copy: OffsiteCopy, seed: int) -> None:
    with generator_store(copy.directory, QUICK_SITES | QUICK_OFFSITE) as store:
        bucket, faults = Bucket(store, seed), Disturbances(store, [copy.link], seed)
        faults.add_user(bucket)
        copy.start(store)
        steps = [step for step in ALL_STEPS if step is not damage_records]
        steps += [faults.kill_primary, faults.add_user] * 2
        run_steps(bucket, [*steps, *[faults.toggle_link, faults.change_key] * 4], rounds=1)
        copy.link.is_cut = False
        views = [(time.time(), faults.view(store, bucket.name))]
        catch_up(store)
        assert store.admin("offsite", "compare", "--read-data")["different"] == 0
        copy.expire()
        views += faults.run_until_loss(bucket)
        reported_ms = store.admin("offsite", "status")["complete_ms"]
        store.kill()
        shutil.rmtree(store.directory)

    copy.link.is_cut = False
    constants = {"ops.keeper.offsite.restore.RECORDS_PER_STEP": 2.0}
    with copy.new_store(3, constants) as new, ThreadPoolExecutor(1) as pool:
        restoring = pool.submit(new.run_admin, *copy.restore)
        while not new.client().list_buckets()["Buckets"]:
            assert not restoring.done(), restoring.result().output
        new.kill()
        restoring.result()
        new.start()
        result = await_offsite(new, lambda restore: restore["mode"] != "restoring")
        assert (result["mode"], result["complete_ms"] >= reported_ms) == ("restored", True), result
        assert_survived(faults.view(new, bucket.name), views, result["complete_ms"] / 1000)
        application = new.client(bucket.suspect.key, bucket.suspect.secret)
        application.put_object(Bucket=bucket.name, Key="afterwards", Body=b"x")
