"""Destroys a busy primary at a random moment, and holds the standby to its last reported time."""

import random
import time
from pathlib import Path
from typing import Any

import pytest

from tests.functional.bucket_history.generator import object_steps
from tests.functional.bucket_history.generator.bucket import Bucket
from tests.functional.bucket_history.generator.record_damage import damage_records
from tests.functional.bucket_history.generator.run import ALL_STEPS, run_steps
from tests.functional.bucket_history.generator.stores import generator_store
from tests.support.iam_clients import User, client_of, policy
from tests.support.site_pair import (
    QUICK_SITES,
    SitePair,
    linked,
    outcome,
    read_versions,
    site_store,
)
from tests.support.store_process import StoreProcess

SINGLE_CHANGES = (
    *(object_steps.put, object_steps.put, object_steps.upload_parts),
    *(object_steps.tag, object_steps.delete, object_steps.delete_version),
)
"""Steps without states in between, so that a view after each one shows every state."""


class Disturbances:
    """Steps that change identities, cut the link and kill either site."""

    def __init__(self, sites: SitePair, seed: int) -> None:
        self._sites, self._random = sites, random.Random(seed)
        self.users: list[User] = []

    def _iam(self) -> Any:
        return client_of(self._sites.first, "iam", *self._sites.first.credentials)

    def add_user(self, _: Bucket) -> None:
        self.users.append(user := User(self._sites.first, self._iam(), f"user-{len(self.users)}"))
        document = policy("Allow", "s3:*")
        self._iam().put_user_policy(UserName=user.name, PolicyName="p", PolicyDocument=document)

    def change_key(self, _: Bucket) -> None:
        user, status = self._random.choice(self.users), self._random.choice(("Active", "Inactive"))
        self._iam().update_access_key(UserName=user.name, AccessKeyId=user.key, Status=status)

    def toggle_link(self, _: Bucket) -> None:
        self._sites.to_first.is_cut = self._sites.to_second.is_cut = self._random.random() < 0.4

    def kill_standby(self, _: Bucket) -> None:
        self._sites.second.kill()
        self._sites.second.start()

    def kill_primary(self, _: Bucket) -> None:
        self._sites.first.kill()
        self._sites.first.start()

    def view(self, store: StoreProcess, bucket: str) -> dict[tuple[str, ...], Any]:
        found = read_versions(store.client(), bucket)
        for user in self.users:
            found[user.name,] = "Buckets" in outcome(
                store.client(user.key, user.secret).list_buckets
            )
        return found


def check_site_loss(directory: Path, seed: int) -> None:
    with (
        generator_store(directory, QUICK_SITES) as primary,
        site_store(directory / "standby", 3) as standby,
        linked(primary, standby, delay=0.05) as sites,
    ):
        bucket, faults = Bucket(primary, seed), Disturbances(sites, seed)
        faults.add_user(bucket)
        sites.connect()
        steps = [step for step in ALL_STEPS if step is not damage_records]
        steps += [faults.kill_standby, faults.kill_primary, faults.add_user]
        run_steps(bucket, [*steps, *[faults.toggle_link, faults.change_key] * 4], rounds=1)
        sites.to_first.is_cut = sites.to_second.is_cut = False
        views = [(time.time(), faults.view(primary, bucket.name))]
        assert not sites.catch_up()["kept_bucket"]
        sites.assert_equal()
        found = standby.admin("site", "compare", "--read-data")
        assert (found["different"], found["unreadable"]) == (0, 0)

        last_steps = (*SINGLE_CHANGES, faults.change_key, faults.toggle_link)
        for left in reversed(range(bucket.random.randint(3, 10))):
            step = bucket.random.choice(last_steps) if bucket.model.state else object_steps.put
            step(bucket)
            acknowledged = time.time()
            if not left:  # from here on, the primary is lost to the standby
                time.sleep(bucket.random.uniform(0, 0.5))
                sites.to_first.is_cut = sites.to_second.is_cut = True
            views.append((acknowledged, faults.view(primary, bucket.name)))

        reported = standby.admin("site", "promote", "--force", "--yes")["complete_ms"] / 1000
        allowed = [view for _, view in views[sum(at < reported for at, _ in views) - 1 :]]
        survived = faults.view(standby, bucket.name)
        for name in survived.keys() | allowed[0].keys():
            assert survived.get(name) in [view.get(name) for view in allowed], name
        application = standby.client(bucket.suspect.key, bucket.suspect.secret)
        application.put_object(Bucket=bucket.name, Key="afterwards", Body=b"x")

        sites.to_first.is_cut = sites.to_second.is_cut = False
        sites.catch_up(primary)
        sites.assert_equal()


@pytest.mark.faults
@pytest.mark.timeout(600)
def test_everything_up_to_the_reported_time_survives(tmp_path: Path) -> None:
    check_site_loss(tmp_path, 1)


@pytest.mark.soak
@pytest.mark.timeout(600)
@pytest.mark.parametrize("seed", range(2, 10))
def test_everything_up_to_the_reported_time_survives_with_more_seeds(
    tmp_path: Path, seed: int
) -> None:
    check_site_loss(tmp_path, seed)
