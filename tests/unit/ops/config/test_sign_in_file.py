"""Validation of the --sign-in file."""

import json
from pathlib import Path
from typing import Any

import pytest

from ops.config.errors import ConfigError
from ops.config.sign_in_file import read_sign_in_file
from ops.config.sign_in_settings import SignInSettings

ROLE = "arn:aws:iam::000000000000:role/staff"
GOOD: dict[str, Any] = {
    "issuer": "https://login.example.com/realms/main",
    "client_id": "console",
    "console_url": "https://console.example.com/",
    "client_secret_file": "secret",
    "roles": [ROLE],
}


def write_settings(directory: Path, content: dict[str, Any]) -> Path:
    (directory / "secret").write_text("s")
    path = directory / "sign-in.json"
    path.write_text(json.dumps(content))
    return path


def test_the_secret_stays_in_its_file(tmp_path: Path) -> None:
    found = read_sign_in_file(write_settings(tmp_path, GOOD))
    assert found == SignInSettings(
        "login.example.com",
        "https://login.example.com/realms/main",
        "console",
        "https://console.example.com",
        (ROLE,),
        str(tmp_path / "secret"),
    )
    assert found.redirect == "https://console.example.com/login/return"
    assert read_sign_in_file(None) is None


def test_plain_http_is_allowed_only_for_loopback(tmp_path: Path) -> None:
    local = {"issuer": "http://localhost:8080/realms/main", "console_url": "http://127.0.0.1:9002"}
    assert read_sign_in_file(write_settings(tmp_path, {**GOOD, **local})) is not None


@pytest.mark.parametrize(
    "change",
    [
        *({"issuer": "http://login.example.com"}, {"issuer": "login.example.com"}, {"issuer": ""}),
        *({"console_url": "http://c.example.com"}, {"console_url": "https://c/console"}),
        *({"console_url": ""}, {"client_id": ""}, {"roles": []}, {"roles": ["staff"]}),
        *({"client_secret_file": "none"}, {"client_secret": "s"}),
        *({"scopes": ["groups"]}, {"scopes": ["openid", "a b"]}, {"scopes": "openid"}),
    ],
)
def test_invalid_settings_are_rejected_at_startup(tmp_path: Path, change: dict[str, Any]) -> None:
    with pytest.raises(ConfigError, match="--sign-in"):
        read_sign_in_file(write_settings(tmp_path, {**GOOD, **change}))
