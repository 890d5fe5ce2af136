"""Validation of the Vault settings file."""

import json
from pathlib import Path

import pytest

from gateway.kms.settings import VaultSettings
from ops.config.errors import ConfigError
from ops.config.vault_file import read_vault_file


def write_settings(directory: Path, **content: str) -> Path:
    path = directory / "vault.json"
    path.write_text(json.dumps(content))
    (directory / "token").write_text("s.x")
    return path


def test_paths_are_relative_to_the_file(tmp_path: Path) -> None:
    path = write_settings(tmp_path, url="https://vault:8200", token_file="token")
    assert read_vault_file(path) == VaultSettings("https://vault:8200", str(tmp_path / "token"))
    assert read_vault_file(None) is None


@pytest.mark.parametrize("url", ["http://127.0.0.1:8200", "http://localhost", "http://[::1]:1"])
def test_plain_http_is_allowed_only_for_loopback(tmp_path: Path, url: str) -> None:
    assert read_vault_file(write_settings(tmp_path, url=url, token_file="token")) is not None


@pytest.mark.parametrize(
    "content",
    [
        {},
        {"url": "https://vault"},
        {"url": "https://vault", "token_file": "no-such-file"},
        {"url": "https://vault", "token_file": "token", "ca_file": "no-such-file"},
        {"url": "https://vault", "token_file": "token", "mount": "/"},
        {"url": "https://vault", "token_file": "token", "tokn": "x"},
        {"url": "http://192.0.2.1", "token_file": "token"},
        {"url": "ftp://vault", "token_file": "token"},
        {"url": "https://", "token_file": "token"},
        {"url": "https://[x", "token_file": "token"},
    ],
)
def test_invalid_settings_are_rejected(tmp_path: Path, content: dict[str, str]) -> None:
    with pytest.raises(ConfigError):
        read_vault_file(write_settings(tmp_path, **content))


def test_missing_file_is_rejected(tmp_path: Path) -> None:
    with pytest.raises(ConfigError):
        read_vault_file(tmp_path / "vault.json")
