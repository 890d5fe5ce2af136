"""Runs the real SeaweedFS server, for tests that skip if it is not in PATH."""

import contextlib
import json
import os
import secrets
import shutil
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import httpx
import pytest
from botocore.config import Config

from tests.support.aws_session import SESSION
from tests.support.local_cluster import free_ports
from tests.support.waiting import eventually

needs_seaweedfs = pytest.mark.skipif(not shutil.which("weed"), reason="weed is not in PATH")


@dataclass(frozen=True)
class SeaweedfsProcess:
    """A running SeaweedFS server, and the key of its administrator."""

    endpoint: str
    credentials: tuple[str, str]

    def client(self, **config: Any) -> Any:
        return SESSION.client(
            "s3",
            endpoint_url=self.endpoint,
            aws_access_key_id=self.credentials[0],
            aws_secret_access_key=self.credentials[1],
            region_name="us-east-1",
            config=Config(s3={"addressing_style": "path"}, **config),
        )


@contextlib.contextmanager
def seaweedfs_server(directory: Path) -> Iterator[SeaweedfsProcess]:
    """Run a master, a volume server, a filer and an S3 gateway on free loopback ports."""
    directory.mkdir(parents=True, exist_ok=True)
    names = [
        f"{role}.port{suffix}"
        for role in ("master", "volume", "filer", "s3")
        for suffix in ("", ".grpc")
    ]
    ports = dict(zip(names, free_ports(len(names)), strict=True))
    server = SeaweedfsProcess(
        f"http://127.0.0.1:{ports['s3.port']}", ("weedroot", secrets.token_hex(12))
    )
    key = {"accessKey": server.credentials[0], "secretKey": server.credentials[1]}
    identity = {"name": "root", "credentials": [key], "actions": ["Admin"]}
    (directory / "s3.json").write_text(json.dumps({"identities": [identity]}))
    command = [
        *("weed", "-logtostderr", "server", f"-dir={directory}", "-master.telemetry=false"),
        *("-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-master.peers=none"),
        *("-master.volumeSizeLimitMB=64", "-volume.max=100", "-volume.minFreeSpace=0"),
        *("-s3", "-s3.config=s3.json", "-s3.port.iceberg=0"),
        *("-s3.localSocket=s3.sock", "-filer.localSocket=filer.sock"),
        *(f"-{name}={port}" for name, port in ports.items()),
    ]
    environment = {"PATH": os.environ["PATH"], "HOME": str(directory)}
    with (directory / "log").open("wb") as log:
        process = subprocess.Popen(command, cwd=directory, env=environment, stdout=log, stderr=log)

    def is_ready() -> bool:
        assert process.poll() is None, (directory / "log").read_text()
        assign = f"http://127.0.0.1:{ports['master.port']}/dir/assign"
        with contextlib.suppress(httpx.TransportError):
            return all(
                httpx.get(url, trust_env=False).is_success
                for url in (f"{server.endpoint}/status", assign)
            )
        return False

    try:
        eventually(is_ready, 120, "SeaweedFS did not become ready")
        yield server
    finally:
        process.kill()
        process.wait()
        for name, port in ports.items():  # no option moves the gRPC sockets out of /tmp
            role = name.partition(".")[0]
            Path(f"/tmp/seaweedfs-{role}-grpc-{port}.sock").unlink(missing_ok=True)
