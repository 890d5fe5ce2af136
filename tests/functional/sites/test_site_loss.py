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
from tests.support.distant_link import DistantLink
from tests.support.iam_clients import User, client_of, policy
from tests.support.site_pair import (
    QUICK_SITES,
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
    """Steps that change identities, cut the link and kill the primary."""

    def __init__(self, primary: StoreProcess, links: list[DistantLink], seed: int) -> None:
        self._primary, self._links, self._random = primary, links, random.Random(seed)
        self.users: list[User] = []

    def _iam(self) -> Any:
        return client_of(self._primary, "iam", *self._primary.credentials)

    def add_user(self, _: Bucket) -> None:
        self.users.append(user := User(self._primary, self._iam(), f"user-{len(self.users)}"))
        document = policy("Allow", "s3:*")
        self._iam().put_user_policy(UserName=user.name, PolicyName="p", PolicyDocument=document)

    def change_key(self, _: Bucket) -> None:
        user, status = self._random.choice(self.users), self._random.choice(("Active", "Inactive"))
        self._iam().update_access_key(UserName=user.name, AccessKeyId=user.key, Status=status)

    def toggle_link(self, _: Bucket) -> None:
        self._cut(self._random.random() < 0.4)

    def _cut(self, is_cut: bool) -> None:
        for link in self._links:
            link.is_cut = is_cut

    def kill_primary(self, _: Bucket) -> None:
        self._primary.kill()
        self._primary.start()

    def view(self, store: StoreProcess, bucket: str) -> dict[tuple[str, ...], Any]:
        found = read_versions(store.client(), bucket)
        for user in self.users:
            found[user.name,] = "Buckets" in outcome(
                store.client(user.key, user.secret).list_buckets
            )
        return found

    def run_until_loss(self, bucket: Bucket) -> list[tuple[float, Any]]:
        """Make some changes, and cut the link at a random moment. Return the view after each."""
        last_steps, views = (*SINGLE_CHANGES, self.change_key, self.toggle_link), []
        for left in reversed(range(bucket.random.randint(3, 10))):
            step = bucket.random.choice(last_steps) if bucket.model.state else object_steps.put
            step(bucket)
            acknowledged = time.time()
            if not left:
                time.sleep(bucket.random.uniform(0, 0.5))
                self._cut(is_cut=True)
            views.append((acknowledged, self.view(self._primary, bucket.name)))
        return views


def assert_survived(survived: Any, views: list[tuple[float, Any]], reported: float) -> None:
    allowed = [view for _, view in views[sum(at < reported for at, _ in views) - 1 :]]
    for name in survived.keys() | allowed[0].keys():
        assert survived.get(name) in [view.get(name) for view in allowed], name


def check_site_loss(directory: Path, seed: int) -> None:
    def kill_standby(_: Bucket) -> None:
        standby.kill()
        standby.start()

    with (
        generator_store(directory, QUICK_SITES) as primary,
        site_store(directory / "standby", 3) as standby,
        linked(primary, standby, delay=0.05) as sites,
    ):
        bucket, faults = (
            Bucket(primary, seed),
            Disturbances(primary, [sites.to_first, sites.to_second], seed),
        )
        faults.add_user(bucket)
        sites.connect()
        steps = [step for step in ALL_STEPS if step is not damage_records]
        steps += [kill_standby, faults.kill_primary, faults.add_user]
        run_steps(bucket, [*steps, *[faults.toggle_link, faults.change_key] * 4], rounds=1)
        sites.to_first.is_cut = sites.to_second.is_cut = False
        views = [(time.time(), faults.view(primary, bucket.name))]
        assert not sites.catch_up()["kept_bucket"]
        sites.assert_equal()
        found = standby.admin("site", "compare", "--read-data")
        assert (found["different"], found["unreadable"]) == (0, 0)

        views += faults.run_until_loss(bucket)
        primary.kill()

        reported = standby.admin("site", "promote", "--force", "--yes")["complete_ms"] / 1000
        assert_survived(faults.view(standby, bucket.name), views, reported)
        application = standby.client(bucket.suspect.key, bucket.suspect.secret)
        application.put_object(Bucket=bucket.name, Key="afterwards", Body=b"x")

        sites.to_first.is_cut = sites.to_second.is_cut = False
        sites.catch_up(primary.start())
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
