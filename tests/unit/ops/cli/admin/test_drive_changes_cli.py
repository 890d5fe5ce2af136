"""The requests that `ostraka admin drive` sends to the admin port."""

import json
import os
from typing import Any

import pytest

from ops.admin.drives.models import DriveChange
from ops.cli.admin.drives import change_drives
from ops.cli.admin.options import AdminOptions
from ops.cli.cluster_options import ClusterOptions


def test_only_directories_are_made_absolute(monkeypatch: pytest.MonkeyPatch, capsys) -> None:
    """NODE:PATH is not a local directory. The response has the format of an earlier release."""
    sent: list[str] = []
    response = {
        "moved_share": 0.0,
        "moved_bytes": 0,
        "moved_shards": 0,
        "seconds": 0.0,
        "is_upper_bound": False,
        "warnings": [],
        "tolerance": 2,
        "shares": {},
        "epoch": 3,
    }

    def call(*arguments: Any, **_: Any) -> dict[str, Any]:
        sent.extend(arguments[4]["drives"])
        return response

    monkeypatch.setattr("ops.cli.admin.options.call", call)
    change = DriveChange(
        "remove", ("pots-0.pots:9100:/drives/1", "./d3", "/mnt/../mnt/d4/", "3fa8")
    )
    change_drives(
        AdminOptions(url="http://h:9001", as_json=True), ClusterOptions(), change, dry_run=False
    )
    assert sent == ["pots-0.pots:9100:/drives/1", f"{os.getcwd()}/d3", "/mnt/d4", "3fa8"]
    assert json.loads(capsys.readouterr().out).items() >= (response | {"done": True}).items()
