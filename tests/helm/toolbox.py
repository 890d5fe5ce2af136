"""Runs Helm, Kubernetes schemas and linters from a virtual environment of their own.

They are large (250 MB unpacked) and only these tests need them, so they are no dependency of the
project. `make tools` installs them, and so does their first use.
"""

import json
import os
import subprocess
from pathlib import Path
from typing import Any

from tests.support.skips import require_tool
from tests.tools.recipes import CHART_TOOLS

INHERITED = ("PATH", "HOME", "GOMAXPROCS", "GOGC")
"""The environment variables that the drivers receive."""


def toolbox_or_skip() -> Path:
    """Return the directory of the tools' programs, or skip the test if they cannot be installed."""
    return require_tool(CHART_TOOLS) / "bin"


def run_helm(request: dict[str, Any]) -> Any:
    """Run `helm_driver.py`, which documents the request and the response."""
    return _run("helm_driver.py", request)


def run_digests(request: dict[str, Any]) -> Any:
    """Run `digest_driver.py`, which documents the request and the response."""
    return _run("digest_driver.py", request)


def run_live(request: dict[str, Any]) -> Any:
    """Run `live_driver.py`, which documents the request and the response."""
    return _run("live_driver.py", request)


def _run(driver: str, request: dict[str, Any]) -> Any:
    done = subprocess.run(
        [str(toolbox_or_skip() / "python"), str(Path(__file__).parent / driver)],
        input=json.dumps(request),
        capture_output=True,
        text=True,
        check=False,
        timeout=300,
        env={"HOME": "/"} | {name: os.environ[name] for name in INHERITED if name in os.environ},
    )
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)
