"""What an installed program brings beside its code."""

import tomllib
from pathlib import Path

ROOT = Path(__file__).parents[3]
NAMED = ("docs", "runbooks", "alerts", "dashboards/json", "load_balancing")
"""Folders of `ops` that docs and messages name."""


def test_packages_hold_all_that_docs_and_messages_name() -> None:
    settings = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["setuptools"]
    packed = {
        f"{target}/{path.name}": path
        for target, patterns in settings["data-files"].items()
        for pattern in patterns
        for path in ROOT.glob(pattern)
        if path.is_file()
    }
    folders = {ROOT / "ops" / name: name for name in NAMED}
    folders |= {ROOT / name: name for name in ("helm", "requirements")}
    wanted = {
        f"share/ostraka/{name}/{path.relative_to(folder)}": path
        for folder, name in folders.items()
        for path in folder.rglob("*")
        if path.is_file() and "__pycache__" not in path.parts
    }
    assert packed == wanted
