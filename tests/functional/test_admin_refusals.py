"""Error messages of `ostraka admin` for invalid input."""

import json
from pathlib import Path

import pytest
from typer.testing import CliRunner

from ops.cli.admin.client import AdminRequestError, call
from ops.cli.admin.main import admin
from ops.config.errors import ConfigError
from ops.store.running_store import find_running_stores
from tests.support.store_process import StoreProcess


@pytest.mark.parametrize(
    "url",
    ["", "127.0.0.1:9001", "ftp://x", "http://x:99999", "http://x:y", "http://[::1", "http://x/y"],
)
def test_an_address_that_cannot_be_is_refused(store: StoreProcess, url: str) -> None:
    with pytest.raises(ConfigError, match=r"^--url [^\n]+$"):
        call(url, store.directory, "GET", "/api/v1/accounts")


def test_whoever_is_no_admin_port_is_told_so(store: StoreProcess) -> None:
    with pytest.raises(AdminRequestError, match="no admin port"):
        call(store.endpoint, store.directory, "GET", "/api/v1/accounts")
    with pytest.raises(AdminRequestError, match="cannot be reached"):
        call("http:// a b", store.directory, "GET", "/api/v1/accounts")


@pytest.mark.parametrize("name", ["", "a%2Fb"])
def test_what_cannot_be_a_name_is_not_deleted_in_words(store: StoreProcess, name: str) -> None:
    with pytest.raises(AdminRequestError, match="nothing with that name exists"):
        call(store.admin_url, store.directory, "DELETE", f"/api/v1/accounts/{name}")


def test_a_value_that_is_refused_is_named_in_one_sentence_without_it(store: StoreProcess) -> None:
    document = {"name": "x", "access_key": "operator", "secret_key": "short"}
    with pytest.raises(AdminRequestError, match=r"^secret_key: [^\n{]+$") as refused:
        call(store.admin_url, store.directory, "POST", "/api/v1/accounts", document)
    assert "'short'" not in str(refused.value)


def test_a_file_that_cannot_be_read_is_named(tmp_path: Path) -> None:
    garbled = tmp_path / "garbled"
    garbled.write_bytes(b"\xff")
    for file, reason in ((tmp_path / "none", "No such file"), (garbled, "is not UTF-8 text")):
        words = ["destination", "create", "here", "http://x", "--authorization-file", str(file)]
        done = CliRunner().invoke(admin, words)
        assert done.exit_code == 2
        assert str(file) in done.stderr
        assert reason in done.stderr


def test_drives_to_be_added_are_named_or_all() -> None:
    for words in ([], ["--all", "3083e3ea"]):
        done = CliRunner().invoke(admin, ["drive", "add", *words])
        assert done.exit_code == 2
        assert "name the drives to add, or use --all" in done.stderr


def test_a_store_of_this_machine_is_asked_where_it_listens(store: StoreProcess) -> None:
    """The store's admin port is not the default, 9001."""
    done = CliRunner().invoke(admin, ["status", "--dir", str(store.directory), "--json"])
    assert done.exit_code == 0, done.output
    assert len(json.loads(done.stdout)["drives"]) == 6
    assert store.directory in find_running_stores()


def test_nodes_of_a_cluster_are_not_asked_of_serve(
    store: StoreProcess, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setenv("OSTRAKA_DIR", str(tmp_path))
    done = CliRunner().invoke(admin, ["node", "list"])
    assert done.exit_code == 2
    assert "`ostraka admin status` shows its drives" in done.stderr


def test_a_backup_goes_into_a_folder_that_is_there(tmp_path: Path) -> None:
    done = CliRunner().invoke(admin, ["backup", "create", str(tmp_path / "none" / "b.tar")])
    assert done.exit_code == 1
    assert (
        done.stderr
        == f"ostraka: the directory {tmp_path / 'none'} does not exist: create it first\n"
    )
