"""The etcd metastore under faults: killed, cut off, compacted, full and protected members."""

import asyncio
import itertools
import time
import urllib.request
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator
from contextlib import asynccontextmanager, closing
from pathlib import Path
from typing import Any

import pytest
import uvloop

from gateway.metadata.transactions.retry import Transactions
from placement.errors import (
    DuplicateKey,
    LeaseNotFound,
    MetastoreDenied,
    MetastoreFull,
    MetastoreUnavailable,
    OutcomeUnknown,
    RevisionCompacted,
)
from placement.metastore.etcd import EtcdMetastore, EtcdOptions, open_etcd
from placement.metastore.interface import (
    DeleteRange,
    Put,
    Range,
    Txn,
    TxnResult,
    key_absent_condition,
    key_unchanged_condition,
    prefix_end,
)
from placement.runtime.clock import SystemClock, SystemRandomness
from placement.runtime.tls import TlsFiles
from tests.support.etcd_operator import enable_users, make_room, write_certificates
from tests.support.etcd_process import EtcdCluster, EtcdMember


def run(scenario: Coroutine[Any, Any, None]) -> None:
    async def whole() -> None:
        async with asyncio.timeout(60):
            await scenario

    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        runner.run(whole())


@asynccontextmanager
async def opened(cluster: EtcdCluster, **options: Any) -> AsyncIterator[EtcdMetastore]:
    store = await open_etcd(EtcdOptions(cluster.endpoints, **options))
    try:
        yield store
    finally:
        await store.close()


async def put(store: EtcdMetastore, key: bytes, value: bytes = b"") -> int:
    return (await store.txn(Txn(success=(Put(key, value),)))).revision


async def eventually(call: Callable[[], Coroutine[Any, Any, Any]]) -> Any:
    while True:
        try:
            return await call()
        except MetastoreUnavailable:
            await asyncio.sleep(0.05)


@pytest.fixture(scope="module")
def three() -> Iterator[EtcdCluster]:
    with closing(EtcdCluster(3)) as cluster:
        yield cluster


@pytest.fixture
def one() -> Iterator[EtcdCluster]:
    with closing(EtcdCluster()) as cluster:
        yield cluster


class Writers:
    """Clients that keep writing new keys, and retry a write unchanged if its response is lost."""

    def __init__(self, store: EtcdMetastore, name: bytes, count: int) -> None:
        clock, randomness = SystemClock(), SystemRandomness()
        self.transactions = Transactions(store, clock=clock, randomness=randomness)
        self.acknowledged: set[bytes] = set()
        self.longest_gap_seconds = 0.0
        self._last = time.monotonic()
        self._stop = False
        self._tasks = [
            asyncio.create_task(self._write(b"%b/%d/" % (name, i))) for i in range(count)
        ]

    async def _write(self, prefix: bytes) -> None:
        for number in itertools.count():
            if self._stop:
                return
            key = b"%b%06d" % (prefix, number)
            try:
                applied = await self.transactions.run(
                    Txn((key_absent_condition(key),), (Put(key, key),))
                )
            except MetastoreUnavailable:
                continue
            if applied.succeeded or not applied.certain:
                self.acknowledged.add(key)
                now = time.monotonic()
                self.longest_gap_seconds = max(self.longest_gap_seconds, now - self._last)
                self._last = now

    async def until(self, count: int) -> None:
        while len(self.acknowledged) < count:  # noqa: ASYNC110 — a test may poll
            await asyncio.sleep(0.01)

    async def stop(self) -> None:
        self._stop = True
        await asyncio.gather(*self._tasks)


async def stored(store: EtcdMetastore, prefix: bytes) -> dict[bytes, int]:
    found = await store.range(Range(prefix, prefix_end(prefix)))
    return {kv.key: kv.version for kv in found.kvs}


def test_a_killed_etcd_comes_back_and_nothing_acknowledged_is_lost(one: EtcdCluster) -> None:
    async def scenario() -> None:
        async with opened(one) as store:
            reported: list[bytes] = []

            first = await put(store, b"first") + 1

            async def follow() -> None:
                async for batch in store.watch(b"w/", b"w0", start_revision=first):
                    reported.extend(event.kv.key for event in batch.events)

            follower = asyncio.create_task(follow())
            writers = Writers(store, b"w", 8)
            await writers.until(200)
            one.members[0].kill()
            await asyncio.sleep(0.3)
            one.members[0].start()
            await writers.until(len(writers.acknowledged) + 200)
            await writers.stop()
            there = await stored(store, b"w/")
            assert writers.acknowledged <= set(there)
            assert set(there.values()) == {1}  # nothing was applied twice
            while len(reported) < len(there):  # noqa: ASYNC110
                await asyncio.sleep(0.01)
            assert sorted(reported) == sorted(there)  # the watch missed nothing, repeated nothing
            follower.cancel()

    run(scenario())


def leader_of(cluster: EtcdCluster) -> EtcdMember:
    for member in cluster.members:
        with urllib.request.urlopen(
            f"http://127.0.0.1:{member.metrics_port}/metrics", timeout=5
        ) as response:
            if b"\netcd_server_is_leader 1" in response.read():
                return member
    raise AssertionError("no leader")


@pytest.mark.parametrize("fault", ["killed", "stopped"])
def test_writes_resume_soon_after_the_leader_is_lost(three: EtcdCluster, fault: str) -> None:
    async def scenario() -> None:
        async with opened(three) as store:
            name = b"leader-" + fault.encode()
            writers = Writers(store, name, 8)
            await writers.until(100)
            leader = await asyncio.to_thread(leader_of, three)
            if fault == "killed":
                leader.kill()
            else:
                leader.pause()
            await writers.until(len(writers.acknowledged) + 300)
            if fault == "killed":
                leader.start()
            else:
                leader.resume()
            await asyncio.to_thread(leader.wait_healthy)
            await writers.until(len(writers.acknowledged) + 100)
            await writers.stop()
            assert writers.longest_gap_seconds < 10
            there = await stored(store, name + b"/")
            assert writers.acknowledged <= set(there)
            assert set(there.values()) == {1}

    run(scenario())


def test_calls_time_out_without_quorum_and_recover(three: EtcdCluster) -> None:
    async def scenario() -> None:
        async with opened(three, timeout_seconds=1.5, attempt_seconds=0.5) as store:
            await put(store, b"quorum", b"1")
            for member in three.members[:2]:
                member.kill()
            # the remaining member reports the lost quorum instead of hanging
            await asyncio.sleep(2)
            started = time.monotonic()
            for call in (
                store.get_many((b"quorum",)),
                store.txn(Txn(success=(Put(b"quorum", b"2"),))),
                store.range(Range(b"quorum", b"r")),
                store.lease_grant(5),
            ):
                with pytest.raises(MetastoreUnavailable):
                    await call
            assert time.monotonic() - started < 4 * 2.5
            for member in three.members[:2]:
                member.start()
            await eventually(lambda: put(store, b"quorum", b"3"))
            (kv,) = await store.get_many((b"quorum",))
            assert kv is not None
            assert kv.value == b"3"
        for member in three.members:
            await asyncio.to_thread(member.wait_healthy)

    run(scenario())


def test_client_fails_over_from_an_unresponsive_member(three: EtcdCluster) -> None:
    async def scenario() -> None:
        leader = await asyncio.to_thread(leader_of, three)
        follower = next(member for member in three.members if member is not leader)
        follower.pause()
        try:
            options = EtcdOptions(
                (three.url(follower), three.url(leader)), attempt_seconds=0.3, timeout_seconds=3
            )
            for _ in range(4):  # whichever it begins with
                store = await open_etcd(options)
                started = time.monotonic()
                assert await store.get_many((b"none",)) == (None,)
                await eventually(lambda store=store: put(store, b"here"))  # type: ignore[misc]
                assert time.monotonic() - started < 3  # not waited for until the time is up
                await store.close()
        finally:
            follower.resume()

    run(scenario())


def test_client_uses_the_member_on_its_own_machine(three: EtcdCluster) -> None:
    async def scenario() -> None:
        for local in three.endpoints * 2:
            async with opened(three, local_endpoint=local) as store:
                await store.get_many((b"none",))
                assert local.endswith(store._members.preferred.address)

    run(scenario())


def test_canceled_reads_and_disconnects_do_not_crash_etcd(one: EtcdCluster) -> None:
    """etcd versions before 3.5.5 panic when a read-only transaction is canceled."""
    keys = [b"k%02d" % number for number in range(60)]

    async def scenario() -> None:
        async with opened(one) as store:
            await store.txn(Txn(success=tuple(Put(key, bytes(5000)) for key in keys)))
            for attempt in range(400):
                requests = [asyncio.create_task(store.get_many(keys)) for _ in range(4)]
                await asyncio.sleep(0.0005 * (attempt % 8))
                for task in requests:
                    task.cancel()
                if attempt % 20 == 0:
                    async with opened(one) as other:
                        requests.append(asyncio.create_task(other.get_many(keys)))
                        await asyncio.sleep(0.001 * (attempt % 3))
                await asyncio.gather(*requests, return_exceptions=True)
            assert len(await store.get_many(keys)) == 60

    run(scenario())


def test_a_compaction_under_a_watch_is_reported(one: EtcdCluster) -> None:
    async def scenario() -> None:
        async with opened(one) as store, opened(one) as other:
            revision = await put(store, b"k", b"1")
            stream = store.watch(b"k", start_revision=revision)
            seen = [await anext(stream), await anext(stream)]
            assert [event.kv.value for event in seen[1].events] == [b"1"]
            one.members[0].kill()
            one.members[0].start()
            await asyncio.to_thread(one.members[0].wait_healthy)
            await eventually(lambda: put(other, b"k", b"2"))
            last = await eventually(lambda: put(other, b"k", b"3"))
            await other.compact(last)
            with pytest.raises(RevisionCompacted) as caught:
                await anext(stream)
            assert caught.value.revision == last
            again = store.watch(b"k", start_revision=last + 1)
            assert (await anext(again)).revision == last
            await again.aclose()  # type: ignore[attr-defined]

    run(scenario())


def count_watch_responses(member: EtcdMember) -> int:
    with urllib.request.urlopen(f"http://127.0.0.1:{member.metrics_port}/metrics") as response:
        lines = response.read().decode().splitlines()
    metric = 'grpc_server_msg_sent_total{grpc_method="Watch"'
    return next(int(line.split()[-1]) for line in lines if line.startswith(metric))


def test_a_backlog_arrives_in_small_batches_without_etcd_fragmenting_it(one: EtcdCluster) -> None:
    """etcd needs quadratic time to fragment a response, which stalls it in a mass deletion."""

    async def scenario() -> None:
        async with opened(one) as store:
            keys, value, expected = [b"k%04d" % n for n in range(5000)], bytes(2000), []
            for start in range(0, len(keys), 50):
                puts = tuple(Put(key, value) for key in keys[start : start + 50])
                revision = (await store.txn(Txn(success=puts))).revision
                expected += [(revision, each.key) for each in puts]
            last = (await store.txn(Txn(success=(DeleteRange(b"k", b"l"),)))).revision
            expected += [(last, key) for key in keys]

            stream = store.watch(b"k", b"l", start_revision=expected[0][0], previous=True)
            position = (await anext(stream)).revision
            while position < last:
                batch = await anext(stream)
                events = [(event.kv.mod_revision, event.kv.key) for event in batch.events]
                assert events == [each for each in expected if position < each[0] <= batch.revision]
                assert len(events) < 1000 or batch.revision == last
                position = batch.revision
            await stream.aclose()  # type: ignore[attr-defined]
            assert count_watch_responses(one.members[0]) <= 2

    run(scenario())


def test_watch_that_cannot_resume_raises(one: EtcdCluster) -> None:
    async def scenario() -> None:
        async with opened(one, watch_resume_seconds=0.5, timeout_seconds=0.5) as store:
            stream = store.watch(b"k")
            await anext(stream)
            one.members[0].kill()
            started = time.monotonic()
            with pytest.raises(MetastoreUnavailable, match="watch was lost"):
                await anext(stream)
            assert time.monotonic() - started < 3

    run(scenario())


async def fill(store: EtcdMetastore) -> None:
    for _ in range(100):
        await put(store, b"big", bytes(1_000_000))


def test_full_etcd_serves_only_reads_until_space_is_freed() -> None:
    async def scenario(cluster: EtcdCluster) -> None:
        address = f"127.0.0.1:{cluster.members[0].client_port}"
        async with opened(cluster) as store, opened(cluster) as second:
            await put(store, b"small", b"1")
            with pytest.raises(OutcomeUnknown, match="space"):
                await fill(store)
            assert store.full
            reported = await second.status()  # it has not met the alarm itself
            assert reported.alarms
            assert reported.size_bytes >= reported.in_use_bytes > 1_000_000
            assert reported.quota_bytes in (0, 8_000_000)  # reported since etcd 3.6
            assert second.reads.members > 0
            started = time.monotonic()
            for _ in range(50):
                with pytest.raises(MetastoreFull):
                    await put(store, b"small", b"2")
            assert time.monotonic() - started < 1  # etcd received almost no requests
            with pytest.raises(OutcomeUnknown, match="space"):
                await asyncio.gather(*(put(second, b"s%d" % i) for i in range(4)))
            (kv,) = await store.get_many((b"small",))
            assert kv is not None
            assert kv.value == b"1"
            some = await store.read((Range(b"small"), Range(b"a", b"b"), Range(b"a", b"z")))
            assert [len(found.kvs) for found in some] == [1, 0, 2]
            await asyncio.to_thread(make_room, address, (await store.status()).revision)
            await eventually(lambda: put(store, b"small", b"3"))
            await eventually(lambda: put(second, b"other", b"3"))
            assert not (await second.status()).alarms
            assert not store.full

    with closing(EtcdCluster(arguments=["--quota-backend-bytes", "8000000"])) as cluster:
        run(scenario(cluster))


def test_the_name_in_the_client_certificate_is_the_etcd_user(tmp_path: Path) -> None:
    write_certificates(tmp_path)
    files = client_files(tmp_path)
    other_name = files._replace(
        certificate=str(tmp_path / "server.pem"), key=str(tmp_path / "server.key")
    )

    async def scenario(cluster: EtcdCluster) -> None:
        address = f"127.0.0.1:{cluster.members[0].client_port}"
        async with opened(cluster, files=other_name) as before:
            await put(before, b"a")
            await asyncio.to_thread(enable_users, address, "client", tmp_path)
            with pytest.raises(MetastoreDenied):
                await before.get_many((b"a",))
            with pytest.raises(MetastoreDenied):
                await put(before, b"a")
        async with opened(cluster, files=files) as store:
            stream = store.watch(b"a")
            position = (await anext(stream)).revision
            last = await put(store, b"a", b"2")
            await asyncio.gather(*(put(store, b"k%d" % i) for i in range(20)))
            assert len((await store.range(Range(b"k", b"l"))).kvs) == 20
            lease = await store.lease_grant(30)
            assert await store.lease_keep_alive(lease) == 30
            cluster.members[0].kill()
            cluster.members[0].start()
            after = await eventually(lambda: put(store, b"a", b"3"))
            reported: list[int] = []
            while len(reported) < 2:
                reported += [event.kv.mod_revision for event in (await anext(stream)).events]
            assert reported == [last, after]
            assert position < last
            await stream.aclose()  # type: ignore[attr-defined]

    with closing(EtcdCluster(tls=tmp_path)) as cluster:
        run(scenario(cluster))


def client_files(folder: Path) -> TlsFiles:
    return TlsFiles(*(str(folder / name) for name in ("ca.pem", "client.pem", "client.key")))


def test_server_name_replaces_the_host_when_verifying_certificates(tmp_path: Path) -> None:
    write_certificates(tmp_path)

    async def scenario(cluster: EtcdCluster) -> None:
        files = client_files(tmp_path)
        async with opened(cluster, files=files, server_name="localhost") as store:
            assert (await store.maintenance.statuses())[0].reachable
        options = EtcdOptions(
            cluster.endpoints, timeout_seconds=0.3, files=files, server_name="other"
        )
        with pytest.raises(MetastoreUnavailable):
            await open_etcd(options)

    with closing(EtcdCluster(tls=tmp_path)) as cluster:
        run(scenario(cluster))


def test_tls_with_certificates_of_both_sides(tmp_path: Path) -> None:
    write_certificates(tmp_path)
    other = tmp_path / "other"
    other.mkdir()
    write_certificates(other)

    async def scenario(cluster: EtcdCluster) -> None:
        own = client_files(tmp_path)
        async with opened(cluster, files=own) as store:
            revision = await put(store, b"a", b"1")
            stream = store.watch(b"a", start_revision=revision)
            events = [*(await anext(stream)).events, *(await anext(stream)).events]
            assert [event.kv.value for event in events] == [b"1"]
            await stream.aclose()  # type: ignore[attr-defined]
        foreign = client_files(other)
        for files in (
            TlsFiles(own.ca_file),
            own._replace(ca_file=foreign.ca_file),
            foreign._replace(ca_file=own.ca_file),
        ):
            with pytest.raises(MetastoreUnavailable):
                await open_etcd(EtcdOptions(cluster.endpoints, timeout_seconds=1, files=files))
        plain = tuple(url.replace("https", "http") for url in cluster.endpoints)
        with pytest.raises(MetastoreUnavailable):
            await open_etcd(EtcdOptions(plain, timeout_seconds=1))

    with closing(EtcdCluster(tls=tmp_path)) as cluster:
        run(scenario(cluster))


def test_renewed_certificates_apply_without_a_restart(tmp_path: Path) -> None:
    """Calls, watches and leases all switch to the certificates of a new CA."""
    write_certificates(tmp_path)

    async def scenario(cluster: EtcdCluster) -> None:
        async with opened(cluster, files=client_files(tmp_path)) as store:
            stream = store.watch(b"a")
            await anext(stream)
            lease = await store.lease_grant(600)
            member = cluster.members[0]
            member.kill()
            write_certificates(tmp_path)
            member.start()
            await asyncio.to_thread(member.wait_healthy)
            await eventually(lambda: put(store, b"a", b"2"))
            assert [event.kv.value for event in (await anext(stream)).events] == [b"2"]
            assert await store.lease_keep_alive(lease) == 600
            await stream.aclose()  # type: ignore[attr-defined]

    with closing(EtcdCluster(tls=tmp_path)) as cluster:
        run(scenario(cluster))


def test_ca_in_the_system_trust_store_is_sufficient(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Calls, watches and leases trust the same authorities."""
    write_certificates(tmp_path)
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "ca.pem"))

    async def scenario(cluster: EtcdCluster) -> None:
        async with opened(cluster, files=client_files(tmp_path)._replace(ca_file="")) as store:
            revision = await put(store, b"a", b"1")
            stream = store.watch(b"a", start_revision=revision)
            await anext(stream)
            assert await store.lease_keep_alive(await store.lease_grant(30)) == 30
            await stream.aclose()  # type: ignore[attr-defined]

    with closing(EtcdCluster(tls=tmp_path)) as cluster:
        run(scenario(cluster))


def test_rejected_transaction_does_not_fail_its_batch(one: EtcdCluster) -> None:
    async def scenario() -> None:
        async with opened(one, writes_in_flight=1) as store:
            dead = await store.lease_grant(60)
            await store.lease_revoke(dead)
            revision = await put(store, b"first")
            batches = store.writes.batches
            results = await asyncio.gather(
                put(store, b"a"),
                store.txn(Txn(success=(Put(b"b", b"", dead),))),
                store.txn(Txn((key_unchanged_condition(b"first", revision),), (Put(b"c", b""),))),
                put(store, b"d"),
                return_exceptions=True,
            )
            assert store.writes.batches == batches + 1
            assert isinstance(results[1], LeaseNotFound)
            assert isinstance(results[2], TxnResult)
            assert results[2].succeeded
            assert await names(store) == [b"a", b"c", b"d", b"first"]
            with pytest.raises(DuplicateKey):
                await store.txn(Txn(success=(Put(b"x", b""), Put(b"x", b""))))

    run(scenario())


async def names(store: EtcdMetastore) -> list[bytes]:
    return [kv.key for kv in (await store.range(Range(b"\x00", b"\x00", keys_only=True))).kvs]
