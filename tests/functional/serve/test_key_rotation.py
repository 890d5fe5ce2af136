"""Rotates root's keys and the cluster key of a running `ostraka serve`."""

import asyncio
import json
import shutil
from contextlib import closing

import pytest

from ops.rebuild.backup_file import BackupFile
from ops.rebuild.targets import connect_store
from tests.support.cluster_clients import BUCKET, Clients, check_all, put_all_sizes
from tests.support.minio_admin import AdminApi
from tests.support.rotations import (
    client_at,
    find_secrets_opened_by,
    forge_root_session,
    is_accepted,
    iter_interruptions,
    run_secrets,
    session_keys,
)
from tests.support.store_process import served, served_until_killed
from tests.support.waiting import eventually

OPTIONS = ("--workers", "1", "--encrypt-at-rest")


@pytest.fixture(autouse=True)
def quick_rotation(monkeypatch):
    monkeypatch.setattr("ops.rotation.cluster_key.SETTLE_SECONDS", 1.0)


def secrets_opened_by(store, cluster_key):
    async def find():
        async with connect_store(store.directory, None) as clients:
            return await find_secrets_opened_by(clients.metastore, cluster_key)

    return asyncio.run(find())


def crash(store):
    store.kill()
    store.start()


def test_planned_rotation_keeps_requests_sessions_and_backups_working(tmp_path):
    with served_until_killed(tmp_path / "store", OPTIONS) as store:
        key_file, export, s3 = store.directory / "cluster.key", tmp_path / "new.key", store.client()
        old = key_file.read_bytes()
        s3.create_bucket(Bucket=BUCKET)
        session = session_keys(
            client_at(store.endpoint, "sts", *store.credentials).get_session_token()
        )
        inside = run_secrets(
            store.directory, "rotate-cluster-key", "--export", store.directory / "k", status=1
        )
        assert "would be lost" in inside.output
        with Clients(s3, "load", threads=1) as load:
            load.await_progress()
            sealed = secrets_opened_by(store, old)
            assert {key[:2] for key in sealed} == {b"k/", b"e/"}
            backup = "backup", "create", str(tmp_path / "backup"), "--dir", str(store.directory)
            eventually(lambda: store.run_admin(*backup).exit_code == 0, 60)
            run_secrets(store.directory, "rotate-cluster-key", "--export", export)
            load.await_progress()
        assert load.errors == []
        assert key_file.read_bytes() == export.read_bytes() != old
        assert secrets_opened_by(store, old) == set()
        assert secrets_opened_by(store, export.read_bytes()) == sealed
        crash(store)
        assert is_accepted(store.endpoint, session)
        assert not is_accepted(store.endpoint, forge_root_session(old, 8 * 86_400))

        store.kill()
        key_file.write_bytes(old)
        assert "key was rotated" in store.run_to_end()[1]
        shutil.rmtree(store.directory / "metadata")
        assert "key was rotated" in store.run_to_end()[1]
        key_file.write_bytes(export.read_bytes())
        store.start()
        check_all(s3, load.acknowledged)

        store.kill()
        shutil.rmtree(store.directory / "metadata")
        done = store.run_admin_offline(
            "backup", "restore", str(tmp_path / "backup"), str(store.directory)
        )
        assert done.exit_code == 0, done.output
        assert key_file.read_bytes() == export.read_bytes()
        store.start()
        assert is_accepted(store.endpoint, store.credentials)


@pytest.mark.faults
def test_rotation_after_a_leak_survives_a_kill_in_each_phase(tmp_path):
    with served_until_killed(tmp_path / "store", (*OPTIONS, "--key-on-drives")) as store:
        old, old_root = (store.directory / "cluster.key").read_bytes(), store.credentials
        assert is_accepted(store.endpoint, forge_root_session(old))
        store.client().create_bucket(Bucket=BUCKET)
        words = "rotate-cluster-key", "--leaked", "--export", tmp_path / "new.key"
        digests, kills = dict[str, str](), 0
        for _ in iter_interruptions(store.directory, *words):
            kills += 1
            assert "rotation_unfinished" in store.run_admin("status", "--json").stdout
            digests |= put_all_sizes(store.client(), str(kills))
            crash(store)
        assert (kills, "rotation_unfinished" in store.run_admin("status", "--json").stdout) == (
            3,
            False,
        )
        store.kill()
        shutil.rmtree(store.directory / "metadata")
        (store.directory / "cluster.key").unlink()
        store.start()
        check_all(store.client(), digests)
        assert not is_accepted(store.endpoint, forge_root_session(old))
        assert not is_accepted(store.endpoint, old_root)


@pytest.mark.faults
def test_neither_a_new_backup_nor_an_old_file_keeps_the_leaked_root_key(tmp_path):
    constants = {"ops.keeper.metadata_snapshots.FLUSH_DELAY_SECONDS_MAX": 10.0}
    with served(tmp_path / "store", OPTIONS, constants=constants) as store:
        file, (leaked, _) = store.directory / "credentials.json", store.credentials
        old, backup = file.read_bytes(), ("backup", "create", "--dir", str(store.directory))
        eventually(lambda: store.run_admin(*backup, str(tmp_path / "before")).exit_code == 0, 60)
        run_secrets(store.directory, "rotate-cluster-key", "--leaked", "--export", tmp_path / "key")
        store.admin(*backup, str(tmp_path / "after"))
        with closing(BackupFile(tmp_path / "after")) as saved:
            records = dict(change for part in saved.changes() for change in part)
        assert [
            bool(records.get(f"k/{key}".encode())) for key in (leaked, store.credentials[0])
        ] == [False, True]

        AdminApi(store.endpoint, *store.credentials).add_user(leaked, "takes-the-retired-id")
        file.write_bytes(old)
        crash(store)
        assert is_accepted(store.endpoint, store.credentials)
        assert f"AWS_ACCESS_KEY_ID={store.credentials[0]}" in store.output


def test_retired_root_keys_do_not_return_with_an_old_configuration(tmp_path):
    environment = {
        "OSTRAKA_ROOT_ACCESS_KEY": "first-root",
        "OSTRAKA_ROOT_SECRET_KEY": "first-secret",
    }
    with served_until_killed(tmp_path, OPTIONS, environment) as store:
        old = store.credentials
        run_secrets(tmp_path, "rotate-root-keys", "--finish", status=1)
        printed = run_secrets(tmp_path, "rotate-root-keys").stdout
        new = tuple(json.loads(printed).values())
        crash(store)
        assert run_secrets(tmp_path, "rotate-root-keys").stdout == printed
        assert [is_accepted(store.endpoint, keys) for keys in (old, new)] == [True, True]
        assert "--finish" in store.run_admin("doctor").output
        run_secrets(tmp_path, "rotate-root-keys", "--finish")
        eventually(lambda: not is_accepted(store.endpoint, old), 5)
        crash(store)
        assert [is_accepted(store.endpoint, keys) for keys in (old, new)] == [False, True]
        assert "first-root is ignored" in store.output
        eventually(lambda: f"AWS_ACCESS_KEY_ID={new[0]} " in store.output, 5)
