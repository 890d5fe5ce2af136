"""Runs `ostraka sandbox`, and manages its buckets."""

import contextlib
import itertools
import json
import os
import select
import subprocess
import tempfile
from collections.abc import Iterator, Mapping
from typing import Any
from urllib.parse import quote

from pytest_ostraka.controls import ControlClient, SandboxError
from pytest_ostraka.faults import Faults

_START_TIMEOUT_SECONDS = 120.0
_STOP_TIMEOUT_SECONDS = 60.0
_BUCKET_NAME_LENGTH_MAX = 63


class Sandbox:
    """A running throwaway store."""

    def __init__(
        self, description: Mapping[str, Any], *, suffix: str = "", has_other_workers: bool = False
    ) -> None:
        """`suffix` makes bucket names unique in a store that several test processes share."""
        self._suffix = suffix
        self._has_other_workers = has_other_workers
        self.endpoint: str = description["endpoint"]
        self.access_key: str = description["access_key"]
        self.secret_key: str = description["secret_key"]
        self.region: str = description["region"]
        self.admin_url: str = description["admin_url"]
        self.environment: Mapping[str, str | None] = description["environment"]
        """The variables that point AWS clients at the store. None means that one is unset."""
        self._controls = ControlClient(self.endpoint, self.access_key, self.secret_key, self.region)
        self.faults = Faults(self._controls)
        self._numbers = itertools.count(1)
        self._seeded: set[str] = set()

    def client(self, service: str = "s3", **options: Any) -> Any:
        """Return a new boto3 client for "s3", "iam" or "sts". boto3 gets the `options`."""
        try:
            import boto3
        except ImportError as error:
            raise SandboxError(
                "boto3 is not installed. Install it, or give your own client `ostraka_endpoint`"
            ) from error
        defaults = {
            "endpoint_url": self.endpoint,
            "aws_access_key_id": self.access_key,
            "aws_secret_access_key": self.secret_key,
            "region_name": self.region,
        }
        return boto3.client(service, **(defaults | options))

    def create_bucket(self, name: str = "") -> str:
        """Create a bucket and return its name, which is a new one by default.

        Raises SandboxError if the bucket exists, although CreateBucket succeeds then in us-east-1.
        xdist workers that share a sandbox each get `name` with another suffix.
        """
        if name and self._has_other_workers:
            name = name[: _BUCKET_NAME_LENGTH_MAX - len(self._suffix)].rstrip(".") + self._suffix
        if name and self._controls.call("exists", bucket=name)["exists"]:
            raise SandboxError(f"bucket {name} already exists. Remove it, or use another name")
        name = name or f"pytest-bucket-{next(self._numbers)}{self._suffix}"
        self._controls.put(f"/{quote(name, safe='')}")
        return name

    def create_key(self, name: str) -> str:
        """Create a master key for `aws:kms`, unless it exists, and return its name."""
        self._controls.call("create-key", key=name)
        return name

    def remove_bucket(self, name: str) -> None:
        """Delete a bucket, if it exists, with its snapshot and contents, even locked objects."""
        self._seeded.discard(name)
        self._controls.call("remove", bucket=name)

    def snapshot(self, bucket: str) -> None:
        """Save a bucket's contents and settings. The bucket is then reset after every test."""
        self._controls.call("snapshot", bucket=bucket)
        self._seeded.add(bucket)

    def reset(self, bucket: str = "") -> None:
        """Put a bucket back as in its snapshot. By default, reset every bucket that has one."""
        for name in [bucket] if bucket else sorted(self._seeded):
            self._controls.call("reset", bucket=name)


@contextlib.contextmanager
def run_sandbox(program: str, environ: Mapping[str, str] = os.environ) -> Iterator[Sandbox]:
    """Run a sandbox for the duration of the block, or until this process dies."""
    with tempfile.TemporaryFile() as log:
        try:
            process = subprocess.Popen(
                [program, "sandbox", "--parent", str(os.getpid())],
                stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                stderr=log,
                # The tests' import path may have packages with the same names as the program's.
                env={k: v for k, v in environ.items() if k not in ("PYTHONPATH", "PYTHONHOME")},
                start_new_session=True,  # Ctrl-C in a debugger must not end the store
            )
        except OSError as error:
            raise SandboxError(f"{program} cannot be run: {error.strerror}") from error
        assert process.stdout is not None
        try:
            poller = select.poll()
            poller.register(process.stdout, select.POLLIN)
            line = process.stdout.readline() if poller.poll(_START_TIMEOUT_SECONDS * 1000) else b""
            if not line.startswith(b"{"):
                log.seek(0)
                output = (line + log.read()).decode(errors="replace")
                raise SandboxError(f"`{program} sandbox` did not start:\n{output}")
            yield Sandbox(json.loads(line))
        finally:
            process.terminate()
            process.stdout.close()
            process.wait(_STOP_TIMEOUT_SECONDS)
