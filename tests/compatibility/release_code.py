"""Finds things in the code of any release, whose directory is the program's first argument."""

import importlib
import sys
from pathlib import Path
from typing import Any

import typer

ROOT = Path(sys.argv[1])


def has_module(name: str) -> bool:
    """Look for the file, because an editable install would supply a missing module."""
    return (ROOT / f"{name.replace('.', '/')}.py").is_file()


def find(*locations: str) -> Any:
    """Return the first `MODULE:NAME` that this release has."""
    for module, name in (location.split(":") for location in locations):
        if has_module(module) and hasattr(importlib.import_module(module), name):
            return getattr(sys.modules[module], name)
    raise LookupError(f"{ROOT} has none of {locations}")


def build_command() -> Any:
    """Return the parser of `ostraka`, including `admin`."""
    if has_module("ops.cli.main"):
        app = find("ops.cli.main:build_app", "ops.cli.main:app")
        app = app if isinstance(app, typer.Typer) else app()
    else:
        app = find("ops.cli:app")
    app.add_typer(find("ops.cli.admin.main:admin", "ops.admin.cli:admin"), name="admin")
    return typer.main.get_command(app)
