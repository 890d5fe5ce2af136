"""Error messages of `ostraka admin` for invalid input."""

import json
from pathlib import Path

import pytest
from typer.testing import CliRunner

from ops.cli.admin.client import AdminRequestError, call
from ops.cli.admin.main import admin
from ops.config.environment import ROOT_ACCESS_KEY, ROOT_SECRET_KEY
from ops.config.errors import ConfigError
from ops.store.running_store import RunningStoreUrls, find_running_stores, write_ports
from tests.support.store_process import StoreProcess


@pytest.mark.parametrize(
    "url",
    ["", "127.0.0.1:9001", "ftp://x", "http://x:99999", "http://x:y", "http://[::1", "http://x/y"],
)
def test_invalid_url_is_rejected(store: StoreProcess, url: str) -> None:
    with pytest.raises(ConfigError, match=r"^--url [^\n]+$"):
        call(url, store.directory, "GET", "/api/v1/accounts")


def test_url_that_is_not_an_admin_port_is_reported(store: StoreProcess) -> None:
    with pytest.raises(AdminRequestError, match="no admin port"):
        call(store.endpoint, store.directory, "GET", "/api/v1/accounts")
    with pytest.raises(AdminRequestError, match="cannot be reached"):
        call("http:// a b", store.directory, "GET", "/api/v1/accounts")


@pytest.mark.parametrize("name", ["", "a%2Fb"])
def test_deleting_an_invalid_account_name_reports_not_found(store: StoreProcess, name: str) -> None:
    with pytest.raises(AdminRequestError, match="nothing with that name exists"):
        call(store.admin_url, store.directory, "DELETE", f"/api/v1/accounts/{name}")


def test_validation_error_names_the_field_but_not_its_value(store: StoreProcess) -> None:
    document = {"name": "x", "access_key": "operator", "secret_key": "short"}
    with pytest.raises(AdminRequestError, match=r"^secret_key: [^\n{]+$") as raised:
        call(store.admin_url, store.directory, "POST", "/api/v1/accounts", document)
    assert "'short'" not in str(raised.value)


def test_unreadable_file_is_named_in_the_error(tmp_path: Path) -> None:
    garbled = tmp_path / "garbled"
    garbled.write_bytes(b"\xff")
    for file, reason in ((tmp_path / "none", "No such file"), (garbled, "is not UTF-8")):
        argv = ["destination", "create", "here", "http://x", "--authorization-file", str(file)]
        result = CliRunner().invoke(admin, argv)
        assert result.exit_code == 2
        assert str(file) in result.stderr
        assert reason in result.stderr


def test_drive_add_requires_either_drives_or_all() -> None:
    for words in ([], ["--all", "3083e3ea"]):
        result = CliRunner().invoke(admin, ["drive", "add", *words])
        assert result.exit_code == 2
        assert "name the drives to add, or use --all" in result.stderr


def test_drive_add_all_is_a_usage_error_under_serve(store: StoreProcess) -> None:
    result = store.run_admin("drive", "add", "--all")
    assert result.exit_code == 2
    assert "--all is for clusters" in result.stderr


def test_local_store_is_found_by_its_directory(store: StoreProcess) -> None:
    """The store's admin port is not the default, 9001."""
    result = CliRunner().invoke(admin, ["status", "--dir", str(store.directory), "--json"])
    assert result.exit_code == 0, result.output
    assert len(json.loads(result.stdout)["drives"]) == 6
    assert store.directory in find_running_stores()


def test_node_list_without_a_cluster_suggests_status(
    store: StoreProcess, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setenv("OSTRAKA_DIR", str(tmp_path))
    result = CliRunner().invoke(admin, ["node", "list"])
    assert result.exit_code == 2
    assert "`ostraka admin status` shows its drives" in result.stderr


def test_backup_into_a_missing_directory_fails(tmp_path: Path) -> None:
    result = CliRunner().invoke(admin, ["backup", "create", str(tmp_path / "none" / "b.tar")])
    assert result.exit_code == 1
    assert (
        result.stderr
        == f"ostraka: the directory {tmp_path / 'none'} does not exist: create it first\n"
    )


def test_directory_in_the_environment_never_selects_another_store(
    store: StoreProcess, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setattr("ops.cli.admin.client.find_running_stores", lambda: [store.directory])
    monkeypatch.setattr("ops.cli.admin.drives.find_running_stores", lambda: [store.directory])
    stopped = tmp_path / "stopped"
    (stopped / "run").mkdir(parents=True)
    write_ports(stopped / "run", RunningStoreUrls(s3_url=store.endpoint, admin_url=store.admin_url))
    keys = dict(zip((ROOT_ACCESS_KEY, ROOT_SECRET_KEY), store.credentials, strict=True))
    for given in ({}, keys):
        for directory in (tmp_path, tmp_path / "missing", stopped):
            for words in (["account", "list"], ["drive", "out", "1", "--dry-run"]):
                environment = {**given, "OSTRAKA_DIR": str(directory)}
                result = CliRunner().invoke(admin, words, env=environment)
                assert result.exit_code == 2, (directory, words, result.output)
                assert f"OSTRAKA_DIR is {directory}" in result.stderr
        environment = {**given, "OSTRAKA_DIR": str(store.directory)}
        assert CliRunner().invoke(admin, ["account", "list"], env=environment).exit_code == 0
