"""The files that are packaged besides the code."""

import tomllib
from pathlib import Path

ROOT = Path(__file__).parents[3]
NAMED = ("docs", "runbooks", "alerts", "dashboards/json", "load_balancing")
"""The directories of `ops` that docs and messages refer to."""


def test_packages_include_every_file_that_docs_and_messages_refer_to() -> None:
    settings = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["setuptools"]
    packed = {
        f"{target}/{path.name}": path
        for target, patterns in settings["data-files"].items()
        for pattern in patterns
        for path in ROOT.glob(pattern)
        if path.is_file()
    }
    directories = {ROOT / "ops" / name: name for name in NAMED}
    directories |= {ROOT / name: name for name in ("helm", "requirements")}
    wanted = {
        f"share/ostraka/{name}/{path.relative_to(directory)}": path
        for directory, name in directories.items()
        for path in directory.rglob("*")
        if path.is_file() and "__pycache__" not in path.parts
    }
    assert packed == wanted
