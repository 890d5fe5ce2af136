"""Compares the history of the bucket of `steady_load` with the writes that were acknowledged."""

import hashlib
import json
from collections.abc import Sequence
from itertools import groupby
from pathlib import Path
from typing import Any

from tests.functional.steady_load import BUCKET, Write
from tests.support.change_feed import FeedClient
from tests.support.machines import START_SECONDS, Machine
from tests.support.waiting import eventually

WRITES_BETWEEN_SNAPSHOTS = 3


class LoadHistory:
    """Takes snapshots and follows the change feed while the load runs, and checks them later."""

    def __init__(self, machines: Sequence[Machine], credentials: Path) -> None:
        """Create the bucket with history. Set `writes` when the load starts."""
        self._credentials = credentials
        self.writes: list[Write] = []
        machines[0].client(credentials).create_bucket(Bucket=BUCKET)
        machines[0].admin("bucket", "history", BUCKET, "--keep", "1d")
        self._first_cursor = self._cursor = self._feed(machines[0]).page()["cursor"]
        self._followed: list[dict[str, Any]] = []
        self._snapshots: dict[str, range] = {}
        """For each snapshot, how many writes it may include, because the load does not pause."""

    def take_snapshot(self, machine: Machine) -> None:
        """Wait for further writes, and then create a snapshot through this machine."""
        wanted = len(self.writes) + WRITES_BETWEEN_SNAPSHOTS
        eventually(lambda: len(self.writes) >= wanted, START_SECONDS, "the load writes nothing")
        name, before = f"step-{len(self._snapshots)}", len(self.writes)
        machine.admin("bucket", "snapshot", "create", BUCKET, name)
        # One more write may have been committed, but not yet acknowledged.
        self._snapshots[name] = range(before, len(self.writes) + 2)

    def follow_feed(self, machine: Machine) -> None:
        """Continue through this machine from the cursor that another one has returned."""
        changes, self._cursor = self._feed(machine).read_all(self._cursor)
        self._followed += changes

    def check_feed(self, machine: Machine) -> None:
        """Assert that the feed has every write in order, both as followed and when read again."""
        self.follow_feed(machine)
        assert self._feed(machine).read_all(self._first_cursor)[0] == self._followed
        assert {change["event"] for change in self._followed} == {"Put"}
        # The load repeats a write whose connection was closed, so a write can appear twice in a row.
        puts = groupby((change["key"], change["etag"]) for change in self._followed)
        assert [write for write, _ in puts] == self.writes

    def check_snapshots_and_rewinds(self, machine: Machine) -> None:
        """Read every snapshot and rewind the bucket to it, from the newest to the oldest."""
        for name, counts in reversed(self._snapshots.items()):
            content = self._read_bucket(machine, f"{BUCKET}--{name}-s3alias")
            assert content in [dict(self.writes[:count]) for count in counts], name
            machine.admin("bucket", "rewind", BUCKET, "--to", name)
            assert self._read_bucket(machine, BUCKET) == content, name

    def _read_bucket(self, machine: Machine, bucket: str) -> dict[str, str]:
        s3 = machine.client(self._credentials)
        pages = s3.get_paginator("list_objects_v2").paginate(Bucket=bucket)
        return {
            key: hashlib.md5(s3.get_object(Bucket=bucket, Key=key)["Body"].read()).hexdigest()
            for key in [entry["Key"] for page in pages for entry in page.get("Contents", ())]
        }

    def _feed(self, machine: Machine) -> FeedClient:
        keys = json.loads(self._credentials.read_text())
        return FeedClient(machine.url, (keys["access_key"], keys["secret_key"]), BUCKET)
