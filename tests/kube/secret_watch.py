"""Notices when a value in a namespace's secrets changes or disappears, even for a moment."""

import threading
import time
from http.client import HTTPException

from tests.kube.api import Api, ApiError, Resource


class SecretWatch:
    def __init__(self, api: Api, path: str) -> None:
        self._api = api
        self._path = path
        self._values: dict[str, dict[str, str]] = {}
        self._changes: list[str] = []
        self._stopped = threading.Event()
        threading.Thread(target=self._watch, daemon=True).start()

    def stop(self) -> None:
        self._stopped.set()

    def names(self) -> set[str]:
        """Return the names of the secrets that have values."""
        return {name for name, values in list(self._values.items()) if values}

    def take_changes(self) -> list[str]:
        """Describe the changes since the last call, without the values."""
        changes, self._changes = self._changes, []
        return changes

    def _watch(self) -> None:
        while not self._stopped.is_set():
            try:
                for secret, is_deleted in self._api.watch(self._path):
                    if not secret["type"].startswith("helm.sh/"):
                        self._record(secret, is_deleted=is_deleted)
            except (OSError, HTTPException, ApiError) as error:
                self._changes.append(f"secrets were not watched for a while: {error!r}")
                time.sleep(1)

    def _record(self, secret: Resource, *, is_deleted: bool) -> None:
        name = secret["metadata"]["name"]
        values = {} if is_deleted else secret.get("data", {})
        for key, value in self._values.get(name, {}).items():
            if values.get(key) != value:
                change = "changed" if key in values else "removed"
                self._changes.append(f"{key} in the secret {name} was {change}")
        self._values[name] = values
