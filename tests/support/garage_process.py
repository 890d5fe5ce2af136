"""Runs the real Garage server, for tests that skip if it is not in PATH."""

import contextlib
import secrets
import shutil
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
from botocore.config import Config

from tests.support.aws_session import SESSION
from tests.support.local_cluster import free_ports
from tests.support.waiting import eventually

needs_garage = pytest.mark.skipif(not shutil.which("garage"), reason="garage is not in PATH")
REGION = "garage"


@dataclass(frozen=True)
class GarageProcess:
    """A running Garage server, and a key that may create buckets."""

    endpoint: str
    credentials: tuple[str, str]

    def client(self, **config: Any) -> Any:
        return SESSION.client(
            "s3",
            endpoint_url=self.endpoint,
            aws_access_key_id=self.credentials[0],
            aws_secret_access_key=self.credentials[1],
            region_name=REGION,
            config=Config(s3={"addressing_style": "path"}, **config),
        )


@contextlib.contextmanager
def garage_server(directory: Path) -> Iterator[GarageProcess]:
    """Run Garage as a single node on free loopback ports."""
    directory.mkdir(parents=True, exist_ok=True)
    rpc, api = (f"127.0.0.1:{port}" for port in free_ports(2))
    server = GarageProcess(f"http://{api}", (f"GK{secrets.token_hex(12)}", secrets.token_hex(32)))
    settings = directory / "garage.toml"
    settings.write_text(f"""
        metadata_dir = "{directory}/metadata"
        data_dir = "{directory}/data"
        replication_factor = 1
        rpc_bind_addr = "{rpc}"
        rpc_public_addr = "{rpc}"
        rpc_secret = "{secrets.token_hex(32)}"
        [s3_api]
        s3_region = "{REGION}"
        api_bind_addr = "{api}"
    """)
    program = ["garage", "-c", str(settings)]

    def command(*words: str, check: bool = True) -> subprocess.CompletedProcess[str]:
        return subprocess.run([*program, *words], capture_output=True, text=True, check=check)

    with (directory / "log").open("wb") as log:
        process = subprocess.Popen([*program, "server"], stdout=log, stderr=log)
    try:
        eventually(
            lambda: command("status", check=False).returncode == 0, 60, "Garage is not ready"
        )
        node = command("node", "id", "-q").stdout.partition("@")[0]
        command("layout", "assign", "-z", "zone", "-c", "10G", node)
        command("layout", "apply", "--version", "1")
        command("key", "import", "--yes", *server.credentials)
        command("key", "allow", "--create-bucket", server.credentials[0])
        yield server
    finally:
        process.kill()
        process.wait()
