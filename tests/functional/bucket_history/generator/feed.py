"""Follows a bucket's change feed, and compares it with the model."""

import random
from typing import Any

from tests.functional.bucket_history.generator.model import KEYS, PREFIXES, State
from tests.support.change_feed import FeedClient


class FeedFollower:
    def __init__(self, client: FeedClient, seed: int) -> None:
        self.client, self.random = client, random.Random(seed)
        self.first_cursor = self.cursor = client.page()["cursor"]
        self.changes: list[dict[str, Any]] = []
        self.replayed: dict[str, tuple[str, int]] = {}

    def check_step(self, before: State, state: State) -> None:
        """Check that the new changes name every changed key and reproduce the current objects."""
        changes, self.cursor = self.client.read_all(self.cursor, max_keys=self.random.randint(1, 9))
        self.changes += changes
        for change in changes:
            if change["event"] == "Put":
                self.replayed[change["key"]] = (f'"{change["etag"]}"', change["size"])
            elif change["event"] == "Delete":
                self.replayed.pop(change["key"], None)
        assert self.replayed == {key: (each.etag, len(each.data)) for key, each in state.items()}
        reported = {each["key"] for each in changes if not each["event"].endswith("Version")}
        assert {key for key in KEYS if before.get(key) != state.get(key)} <= reported

    def check_all(self) -> None:
        """Check that the keeper has numbered the changes as they were shown while pending."""
        prefix = self.random.choice(PREFIXES)
        changes, cursor = self.client.read_all(self.first_cursor, prefix=prefix, max_keys=7)
        assert cursor == self.cursor
        fields = ("event", "key", "time", "size", "etag")
        assert [[each.get(name) for name in fields] for each in changes] == [
            [each.get(name) for name in fields]
            for each in self.changes
            if each["key"].startswith(prefix)
        ]
