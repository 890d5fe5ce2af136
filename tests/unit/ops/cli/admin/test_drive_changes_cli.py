"""How `ostraka admin drive …` asks an admin port for a change."""

import os
from typing import Any

import pytest

from ops.cli.admin import drive_changes as drive_changes_cli


def test_drives_are_named_as_the_store_knows_them(monkeypatch: pytest.MonkeyPatch) -> None:
    """NODE:PATH was taken for a folder of this machine, and matched no drive."""
    asked: list[Any] = []

    def call(*arguments: Any, **_: Any) -> dict[str, Any]:
        asked.extend(arguments[4]["drives"])
        return {"warnings": []}

    monkeypatch.setattr(drive_changes_cli, "call", call)
    names = ["pots-0.pots:9100:/drives/1", "./d3", "/mnt/../mnt/d4/", "3fa8"]
    drive_changes_cli.change_by_port(
        "http://h:9001", None, "remove", names, dry_run=False, as_json=True
    )
    assert asked == ["pots-0.pots:9100:/drives/1", f"{os.getcwd()}/d3", "/mnt/d4", "3fa8"]
