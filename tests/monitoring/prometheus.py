"""Runs a real Prometheus for tests."""

import json
import math
import subprocess
import time
import urllib.parse
import urllib.request
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import yaml  # type: ignore[import-untyped]

from tests.support.local_cluster import free_ports
from tests.support.programs import find_program
from tests.support.skips import require_tool
from tests.tools.recipes import PROMETHEUS


def binary(name: str) -> str:
    """Return the path of `prometheus` or `promtool`, or skip the test if it cannot be installed."""
    return find_program(name) or str(require_tool(PROMETHEUS) / "usr/bin" / name)


@dataclass
class Prometheus:
    """One server. `targets`: HOST:PORT of each endpoint, all of one job."""

    folder: Path
    targets: list[str]
    rules: Path | None = None
    job: str = "ostraka"
    interval_seconds: float = 2.5
    """This is also the timeout of a scrape, which can take over a second on a busy machine."""
    process: subprocess.Popen[bytes] | None = None
    url: str = ""
    _log: Path = field(init=False)

    def start(self) -> Prometheus:
        """Start it and wait until it answers."""
        (port,) = free_ports(1)
        self.url = f"http://127.0.0.1:{port}"
        interval = f"{int(self.interval_seconds * 1000)}ms"
        config = {
            "global": {"scrape_interval": interval, "evaluation_interval": interval},
            "rule_files": [str(self.rules)] if self.rules else [],
            "scrape_configs": [
                {"job_name": self.job, "file_sd_configs": [{"files": ["targets.json"]}]}
            ],
        }
        self.discover(self.targets)
        file = self.folder / "prometheus.yml"
        file.write_text(yaml.safe_dump(config))
        self._log = self.folder / "prometheus.log"
        with self._log.open("wb") as log:
            self.process = subprocess.Popen(
                [
                    binary("prometheus"), f"--config.file={file}",
                    f"--storage.tsdb.path={self.folder / 'tsdb'}",
                    f"--web.listen-address=127.0.0.1:{port}", "--log.level=warn",
                ],
                stdout=log,
                stderr=log,
            )  # fmt: skip
        end = time.monotonic() + 30
        while True:
            try:
                with urllib.request.urlopen(f"{self.url}/-/ready", timeout=1):
                    return self
            except OSError:
                assert self.process.poll() is None, self._log.read_text()
                assert time.monotonic() < end, self._log.read_text()
                time.sleep(0.1)

    def discover(self, targets: list[str]) -> None:
        """Replace the targets, as service discovery does when pods come and go."""
        new = self.folder / "targets.new"
        new.write_text(json.dumps([{"targets": targets}]))
        new.replace(self.folder / "targets.json")

    def stop(self) -> None:
        if self.process is not None:
            self.process.kill()
            self.process.wait()
            self.process = None

    def _get(self, path: str, **parameters: str) -> Any:
        query = urllib.parse.urlencode(parameters)
        try:
            with urllib.request.urlopen(f"{self.url}{path}?{query}", timeout=10) as response:
                return json.load(response)["data"]
        except urllib.error.HTTPError as error:
            raise AssertionError(f"{parameters}: {error.read().decode()}") from error

    def query(self, expression: str) -> list[tuple[dict[str, str], float]]:
        """Return the current labels and value of every series."""
        found = self._get("/api/v1/query", query=expression)["result"]
        return [(series["metric"], float(series["value"][1])) for series in found]

    def firing(self) -> set[str]:
        """Names of the alerts that fire."""
        alerts = self._get("/api/v1/alerts")["alerts"]
        return {a["labels"]["alertname"] for a in alerts if a["state"] == "firing"}

    def wait_until(self, expression: str, seconds: float = 30) -> None:
        """Until the expression returns something."""
        end = time.monotonic() + seconds
        while not self.query(expression):
            assert time.monotonic() < end, f"{expression} stays empty"
            time.sleep(0.2)

    def wait_for(self, name: str, *, fires: bool, seconds: float = 30) -> None:
        """Wait until an alert fires or resolves."""
        start = time.monotonic()
        while (name in self.firing()) is not fires:
            word = "fire" if fires else "clear"
            assert time.monotonic() - start < seconds, f"{name} does not {word}: {self.firing()}"
            time.sleep(0.2)


def values(found: list[tuple[dict[str, str], float]]) -> list[float]:
    return [value for _, value in found if not math.isnan(value)]
