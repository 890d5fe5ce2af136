"""Tests what the canary detects in a real store, and that clients cannot see it."""

import asyncio
import contextlib
import functools
import os
import signal

import pytest

from gateway.metadata import keys
from gateway.operations.objects import get_object
from ops.canary import canary as canary_module
from ops.canary.bucket import BUCKET
from ops.canary.canary import Canary, canary_interval
from ops.config.process_settings import EncryptionSettings, ProcessSettings
from ops.errors import OperationFailed
from ops.store.clients import connect
from placement.metastore.interface import Range, prefix_end
from placement.metastore.transactions import EVERYTHING_AFTER
from tests.functional.conftest import error_of
from tests.support.signals import signal_group
from tests.support.store_metadata import metadata_of
from tests.support.store_process import StoreProcess, served
from tests.support.waiting import eventually_async

pytestmark = pytest.mark.slow

INTERVAL = "OSTRAKA_CANARY_SECONDS"
OPTIONS = ("--drives", "3", "--scheme", "2+1", "--workers", "1")


def in_event_loop(test):
    @functools.wraps(test)
    def run(**fixtures):
        asyncio.run(test(**fixtures))

    return run


@pytest.fixture(scope="module")
def quiet_store(tmp_path_factory):
    """A store whose own canary is off."""
    with served(tmp_path_factory.mktemp("canary") / "data", OPTIONS, {INTERVAL: "0"}) as store:
        yield store


@contextlib.asynccontextmanager
async def canary_of(store, encryption=None):
    settings = ProcessSettings(
        role="keeper",
        directory=str(store.directory),
        run=str(store.directory / "run"),
        cluster_key=(store.directory / "cluster.key").read_bytes(),
    )
    clients = await connect(settings, buffers=1)
    canary = Canary(clients, encryption or EncryptionSettings())
    try:
        yield canary, clients
    finally:
        await canary.close()
        await clients.close()


async def count_under(metastore, prefix):
    return (await metastore.range(Range(prefix, prefix_end(prefix), count_only=True))).count


async def changes_during_rounds(metastore, rounds):
    """Return the keys that change while the store's canary runs that many rounds."""
    changed, deletes = set(), 0
    async with asyncio.timeout(60):
        batches = metastore.watch(b"\x00", EVERYTHING_AFTER)
        async with contextlib.aclosing(batches):
            async for batch in batches:
                changed |= {event.kv.key for event in batch.events}
                deletes += sum(e.deleted and e.kv.key.startswith(keys.CANARY) for e in batch.events)
                if deletes >= rounds:
                    break
    return changed


def test_the_interval_is_validated():
    assert canary_interval({}) == 5
    assert canary_interval({INTERVAL: "0"}) == 0
    for text in ("5x", "-1", "nan", "0.001", "1e9"):
        with pytest.raises(OperationFailed, match=f"{INTERVAL} is '{text}'. Set it to"):
            canary_interval({INTERVAL: text})


def test_clients_logs_and_metrics_never_see_the_canary(tmp_path):
    logs = [tmp_path / "access.log", tmp_path / "audit.log"]
    options = (*OPTIONS, "--access-log", str(logs[0]), "--audit-log", str(logs[1]))

    async def watch():
        async with metadata_of(store) as metastore:
            return await changes_during_rounds(metastore, 8)

    with served(tmp_path / "data", options, {INTERVAL: "0.1"}) as store:
        changed = asyncio.run(watch())
        # Background job progress and the cluster map may change. Garbage, events and usage may not.
        assert {key[:2] for key in changed} <= {keys.CANARY, b"h/", b"m/"}
        assert store.metrics()['ostraka_canary_success{step="read"}'] == 1
        assert not [name for name in store.metrics() if name.startswith("ostraka_requests_total")]
        assert [log.read_text() for log in logs] == ["", ""]
        s3 = store.client()
        assert s3.list_buckets()["Buckets"] == []
        assert store.admin("object", "lost")["examined"] == 0
        assert error_of(s3.create_bucket, Bucket=BUCKET.name)[0] == "InvalidBucketName"
        assert error_of(s3.list_objects_v2, Bucket=BUCKET.name)[1] in (400, 404)
        assert error_of(s3.put_object, Bucket=BUCKET.name, Key="k")[1] in (400, 404)


@in_event_loop
async def test_a_round_leaves_no_record_no_garbage_and_no_shard(quiet_store):
    for encryption in (EncryptionSettings(), EncryptionSettings(at_rest=True)):
        async with canary_of(quiet_store, encryption) as (canary, clients):
            assert canary.result().steps == {}
            await canary.run_round()
            assert list(canary.result().steps) == ["write", "read", "delete"]
            assert canary.result().failures == {}
            assert await count_under(clients.metastore, keys.CANARY) == 0
            assert await count_under(clients.metastore, keys.GARBAGE) == 0
            for report in await clients.node.reports():
                shards = await clients.node.list(report.drive, None, 100)
                assert not [shard for shard in shards if keys.CANARY + bytes(8) in shard.envelope]


@in_event_loop
async def test_wrong_bytes_fail_the_read(quiet_store, monkeypatch):
    read_body = get_object._read_body

    async def read_with_flipped_bit(*arguments):
        whole = await read_body(*arguments)
        assert isinstance(whole, bytes)
        return whole[:-1] + bytes([whole[-1] ^ 1])

    monkeypatch.setattr(get_object, "_read_body", read_with_flipped_bit)
    async with canary_of(quiet_store) as (canary, _):
        await canary.run_round()
        assert list(canary.result().failures) == ["read"]


@in_event_loop
async def test_a_hung_store_fails_the_canary_until_it_responds_again(quiet_store, monkeypatch):
    monkeypatch.setattr(canary_module, "TIMEOUT_SECONDS", 0.3)
    monkeypatch.setattr(canary_module, "RETRY_SECONDS", 0.05)
    monkeypatch.setattr(canary_module, "CLEANUP_TIMEOUT_SECONDS", 0.3)
    async with canary_of(quiet_store) as (canary, clients):
        signal_group(quiet_store.process.pid, signal.SIGSTOP)
        try:
            canary.start()
            await eventually_async(lambda: "write" in canary.result().failures)
            assert canary.result().write.error == "the request timed out"
        finally:
            os.killpg(quiet_store.process.pid, signal.SIGCONT)
        monkeypatch.undo()
        await eventually_async(lambda: not canary.result().failures)
        # The write that timed out may commit late. The next round removes its record.
        await changes_during_rounds(clients.metastore, 1)
        await canary.close()
        assert await count_under(clients.metastore, keys.CANARY) == 0


@in_event_loop
async def test_the_object_of_a_killed_canary_is_deleted_by_another(quiet_store, monkeypatch):
    async def die(_):
        raise asyncio.CancelledError

    async with canary_of(quiet_store) as (killed, clients):
        leftovers = await count_under(clients.metastore, keys.CANARY)  # from earlier tests
        monkeypatch.setattr(killed, "_read", die)
        with pytest.raises(asyncio.CancelledError):
            await killed.run_round()
        assert await count_under(clients.metastore, keys.CANARY) == leftovers + 1
    assert quiet_store.admin("object", "lost")["examined"] == 0

    monkeypatch.setattr(canary_module, "LEFTOVER_AGE_SECONDS", 0.1)
    monkeypatch.setenv(INTERVAL, "0.1")
    async with canary_of(quiet_store) as (canary, clients):
        canary.start()
        await changes_during_rounds(clients.metastore, 4)
        await canary.close()
        assert await count_under(clients.metastore, keys.CANARY) == 0
        assert await count_under(clients.metastore, keys.GARBAGE) >= 1  # its shards


@in_event_loop
async def test_missing_drives_fail_the_write_and_cause_no_repairs(tmp_path):
    store = StoreProcess(tmp_path / "data", OPTIONS, {INTERVAL: "0"})
    try:
        store.start()
        async with canary_of(store) as (canary, clients):

            def has_lost(count):
                return len(clients.topology.health.writable) == 3 - count

            for lost, failures in ((1, []), (2, ["write"])):
                os.rename(store.directory / f"drive{lost}", tmp_path / f"lost{lost}")
                await eventually_async(functools.partial(has_lost, lost))
                marks = await count_under(clients.metastore, keys.DAMAGE_MARKS)
                for _ in range(10):
                    await canary.run_round()
                    assert list(canary.result().failures) == failures
                # The keeper's copy of the metadata may add a mark or two.
                assert await count_under(clients.metastore, keys.DAMAGE_MARKS) <= marks + 2
            assert canary.result().write.error.startswith("ServiceUnavailable: ")
    finally:
        store.kill()
