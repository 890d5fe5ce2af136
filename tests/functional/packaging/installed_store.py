"""Checks that apply to every installation of Ostraka."""

import json
import os
import re
import subprocess
import urllib.request
from collections.abc import Sequence
from pathlib import Path
from urllib.parse import urljoin

from tests.support.checkout import ROOT
from tests.support.compressible_data import compressible_bytes
from tests.support.store_process import StoreProcess

WITHOUT_VARIABLES = ("env", "--ignore-environment")
"""A launcher that keeps PYTHONPATH and the like from an installed program."""

_PRINT_IMPORTS = """
import importlib.util, json, sys
names = "gateway", "ops", "placement", "storage_node"
origins = [importlib.util.find_spec(name).origin for name in names]
print(json.dumps([origins, sys.path]))
"""


def check_imports(launcher: Sequence[str], environment: Path) -> None:
    """Assert that a virtual environment has its own copy of Ostraka, and no path to the checkout."""
    command = [*launcher, f"{environment}/bin/python", "-P", "-c", _PRINT_IMPORTS]
    origins, search_path = json.loads(subprocess.check_output(command))
    assert [path for path in origins if not Path(path).is_relative_to(environment)] == []
    assert [path for path in search_path if Path(path).is_relative_to(ROOT)] == []


def _check_objects(store: StoreProcess) -> None:
    s3 = store.client()
    s3.create_bucket(Bucket="pots")
    store.admin("bucket", "compression", "pots", "on")
    text = compressible_bytes(9 << 20)
    for key, body in {"small": b"clay", "large": os.urandom(9 << 20), "text": text}.items():
        s3.put_object(Bucket="pots", Key=key, Body=body)
        is_equal = s3.get_object(Bucket="pots", Key=key)["Body"].read() == body
        assert is_equal, key
    blobs = store.admin("object", "locate", "pots", "text")
    assert 0 < sum(blob["size_bytes"] for blob in blobs) < 0.75 * len(text)


def _check_console(url: str) -> None:
    with urllib.request.urlopen(url, timeout=60) as response:
        page = response.read().decode()
    assert "Sign in" in page
    files = re.findall(r'<(?:link|script)\b[^>]*\b(?:href|src)="(/[^"]+)"', page)
    assert files
    for file in files:
        with urllib.request.urlopen(urljoin(url, file), timeout=60) as response:
            assert response.read(), file


def check_serving(store: StoreProcess) -> None:
    """Start a store with a console, use both, and stop the store."""
    try:
        _check_objects(store.start(timeout_seconds=300))
        _check_console(store._announced(r"^console (\S+)"))
        store.read(0)
        assert "Warning" not in store.output
        assert store.stop() == 0
    finally:
        store.kill()
