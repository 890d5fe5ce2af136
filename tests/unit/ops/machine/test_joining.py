"""Joining a cluster: tokens, certificates and mutual authentication."""

import asyncio
import shutil
import ssl
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import msgspec
import pytest
from cryptography import x509

from gateway.metadata import keys
from gateway.metadata.records import CurrentMapEpochRecord
from gateway.metadata.records import encode as encode_record
from ops.machine import agent, certificates, tokens
from ops.machine.directory import MachineDirectory, MachineSettings, StateFile
from ops.machine.joining import JoinDeferred, JoinRequest, JoinResponse, JoinServer, request_join
from ops.machine.set_up import new_token, refresh_etcd_members
from ops.machine.tokens import JoinToken, TokenRejected
from placement.cluster_map import ClusterMap, MapDrive
from placement.errors import OutcomeUnknown
from placement.ids import DriveId, Epoch, Slot
from placement.membership.records import (
    MachineRecord,
    encode,
    machine_key,
    read_machines,
)
from placement.metastore.interface import Put, Txn
from placement.runtime.clock import SystemClock, SystemRandomness
from placement.schemes import Scheme
from tests.support.doubles.fake_clock import FakeClock
from tests.support.doubles.machine_directories import first_machine
from tests.support.doubles.memory_metastore import MemoryMetastore

HOUR_NS = 3600 * 10**9


async def admit(request: JoinRequest) -> None:
    if request.name == "late":
        raise JoinDeferred("etcd does not answer")
    if request.name == "taken":
        raise TokenRejected("choose another --name")


def join_once(
    directory: MachineDirectory, settings: MachineSettings, token: JoinToken, name: str
) -> JoinResponse:
    """Start a join server, send it one request and return the response."""

    async def exchange() -> JoinResponse:
        door = JoinServer(directory, SystemClock(), admit, admit)
        await door.open("127.0.0.1", settings.internal_port("join"))
        try:
            return await asyncio.to_thread(
                request_join, token, JoinRequest(name=name, address="10.0.0.2")
            )
        finally:
            await door.close()

    return asyncio.run(exchange())


def test_token_admits_only_one_machine_which_may_reuse_it(tmp_path: Path) -> None:
    directory, settings = first_machine(tmp_path)
    token = JoinToken.parse(str(new_token(directory, settings)))
    with pytest.raises(JoinDeferred, match="etcd does not answer"):
        join_once(directory, settings, new_token(directory, settings), "late")
    response = join_once(directory, settings, token, "m2")
    assert response.cluster_key == directory.cluster_key.read_bytes()
    assert response.authority_key == directory.ca_key.read_bytes()
    assert response.endpoints == [settings.etcd_url()]
    assert join_once(directory, settings, token, "m2") == response
    with pytest.raises(TokenRejected, match="already used by m2"):
        join_once(directory, settings, token, "m3")


def test_machine_with_an_outdated_member_list_updates_it_from_a_token(
    tmp_path: Path,
) -> None:
    directory, settings = first_machine(tmp_path)
    away = MachineDirectory(tmp_path / "away")
    away.create()
    shutil.copy(directory.ca_certificate, away.ca_certificate)
    away.write_endpoints(["https://gone:9104"])
    known = MachineSettings(name="m2", address="10.0.0.2", drives=[])
    messages: list[str] = []

    async def exchange(token: str) -> list[str]:
        door = JoinServer(directory, SystemClock(), admit, admit)
        await door.open("127.0.0.1", settings.internal_port("join"))
        try:
            await asyncio.to_thread(refresh_etcd_members, away, known, token, messages.append)
        finally:
            await door.close()
        return away.endpoints.read_text().split()

    other, _ = first_machine(tmp_path / "other")
    for useless in ("", str(new_token(other, settings))):  # such as an old one in a script
        assert asyncio.run(exchange(useless)) == ["https://gone:9104"]
        assert "keeps its list of etcd members" in messages.pop()
    assert asyncio.run(exchange(str(new_token(directory, settings)))) == [settings.etcd_url()]


def test_rejected_join_does_not_use_up_the_token(tmp_path: Path) -> None:
    directory, settings = first_machine(tmp_path)
    token = new_token(directory, settings)
    with pytest.raises(TokenRejected, match="choose another --name"):
        join_once(directory, settings, token, "taken")
    with pytest.raises(JoinDeferred):
        join_once(directory, settings, token, "late")
    assert join_once(directory, settings, token, "m2").cluster_key
    with pytest.raises(TokenRejected, match="already used by m2"):
        join_once(directory, settings, token, "taken")


def test_join_authenticates_both_sides(tmp_path: Path) -> None:
    directory, settings = first_machine(tmp_path / "ours")
    other, _ = first_machine(tmp_path / "other")
    token = new_token(directory, settings)
    with pytest.raises(TokenRejected, match="does not belong to this token's cluster"):
        join_once(other, settings, token, "m2")
    guess = JoinToken(token.version, token.host, token.port, token.fingerprint, bytes(16))
    with pytest.raises(TokenRejected, match="token is unknown"):
        join_once(directory, settings, guess, "m2")


@pytest.mark.parametrize(("hours", "direction"), [(2, "behind"), (-2, "ahead of")])
def test_joining_with_a_wrong_clock_names_the_clock(tmp_path, monkeypatch, hours, direction):
    other = FakeClock(
        on_sleep="wait", wall_ns=lambda: time.time_ns() + hours * HOUR_NS, base=SystemClock()
    )
    directory, settings = first_machine(tmp_path)
    token = new_token(directory, settings)
    with monkeypatch.context() as patch:
        patch.setitem(globals(), "SystemClock", lambda: other)  # the clock of the inviting machine
        with pytest.raises(JoinDeferred, match=f"this machine's clock is 120 minutes {direction}"):
            join_once(directory, settings, token, "m2")
    assert join_once(directory, settings, token, "m2").cluster_key


def test_token_expires_after_an_hour(tmp_path: Path) -> None:
    token = tokens.issue_token(tmp_path, "m1", 9101, bytes(32), 0, SystemRandomness())
    tokens.redeem_token(tmp_path, token.secret, "m2", HOUR_NS)
    with pytest.raises(TokenRejected, match="older than an hour"):
        tokens.redeem_token(tmp_path, token.secret, "m2", HOUR_NS + 1)
    tokens.issue_token(tmp_path, "m1", 9101, bytes(32), 2 * HOUR_NS, SystemRandomness())
    assert len(list(tmp_path.iterdir())) == 1


@pytest.mark.parametrize("text", ["", "m1:9101", "AAAA", "%%%"])
def test_malformed_token_is_rejected(text: str) -> None:
    with pytest.raises(TokenRejected, match="incomplete or malformed"):
        JoinToken.parse(text)


def test_token_repr_hides_the_secret() -> None:
    assert repr(JoinToken(1, "m1", 9101, bytes(32), b"secret")) == "Token(m1:9101)"


@contextmanager
def strictly_trusting(ca_file: Path) -> Iterator[ssl.SSLContext]:
    context = ssl.create_default_context(cafile=str(ca_file))
    context.verify_flags |= ssl.VERIFY_X509_STRICT  # the default from Python 3.13 on
    yield context


def test_certificates_satisfy_the_strictest_client(tmp_path: Path) -> None:
    directory, _ = first_machine(tmp_path)
    server = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    server.load_cert_chain(directory.certificate, directory.key)
    with strictly_trusting(directory.ca_certificate) as client:
        to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
        dialling = client.wrap_bio(to_client, to_server, server_hostname="127.0.0.1")
        listening = server.wrap_bio(to_server, to_client, server_side=True)
        for side in (dialling, listening, dialling, listening):
            try:
                side.do_handshake()
            except ssl.SSLWantReadError:
                continue
    assert dialling.version() == "TLSv1.3"


def test_a_certificate_is_renewed_after_a_third_of_its_life() -> None:
    key = certificates.new_key()
    ca_file = certificates.new_ca(key)
    made = certificates.new_certificate(ca_file, key, certificates.new_key(), "m1", "m1", 0)
    day_ns = 24 * HOUR_NS
    assert [certificates.needs_renewal(made, day * day_ns) for day in (0, 29, 31, 100)] == [
        False,
        False,
        True,
        True,
    ]


def test_ca_is_valid_even_if_the_first_machine_had_a_wrong_clock(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(SystemClock, "now_ns", lambda _: 100 * 365 * 24 * HOUR_NS)
    directory, _ = first_machine(tmp_path)
    ca_file = x509.load_pem_x509_certificate(directory.ca_certificate.read_bytes())
    assert ca_file.not_valid_before_utc.year < 2000
    assert ca_file.not_valid_after_utc.year > 2200


def test_a_certificate_that_was_made_while_the_clock_was_ahead_is_renewed() -> None:
    key = certificates.new_key()
    ca_file = certificates.new_ca(key)
    made = certificates.new_certificate(
        ca_file, key, certificates.new_key(), "m1", "m1", 8 * HOUR_NS
    )
    assert certificates.needs_renewal(made, 0)
    assert not certificates.needs_renewal(made, 7 * HOUR_NS)


def test_certificate_is_renewed_while_waiting_for_etcd(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    directory, settings = first_machine(tmp_path)
    tries = 0

    async def open_cluster(*_: object, **__: object) -> bool:
        nonlocal tries
        tries += 1
        if tries == 1:
            directory.certificate.unlink()
            await asyncio.sleep(5)
        return directory.certificate.exists()

    monkeypatch.setattr(agent, "open_cluster", open_cluster)
    monkeypatch.setattr(agent, "CONNECT_ATTEMPT_SECONDS", 0.01)
    assert asyncio.run(agent._connect_to_cluster(directory, settings, SystemClock()))


async def test_machine_marked_as_leaving_can_join_again(tmp_path: Path) -> None:
    directory, settings = first_machine(tmp_path)
    metastore: Any = MemoryMetastore(SystemClock())
    here = agent.Agent(directory, settings, StateFile(directory), metastore, metastore, b"")
    known = MachineRecord(name="m2", address="10.0.0.2", drives=1, etcd_peer_url="")
    for leaving in (False, True):
        record = encode(msgspec.structs.replace(known, leaving=leaving))
        await metastore.txn(Txn((), (Put(machine_key("m2"), record),)))
        with pytest.raises(TokenRejected, match="choose another --name"):
            await here.check_join_request(JoinRequest(name="m2", address="10.0.0.3"))
        await here.check_join_request(JoinRequest(name="m2", address="10.0.0.2"))
        assert bool(await read_machines(metastore)) is not leaving


async def test_restart_cancels_an_interrupted_leave(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    directory, settings = first_machine(tmp_path)

    async def nothing(*_: object) -> bool:
        return False

    metastore: Any = MemoryMetastore(SystemClock())
    key = machine_key("m1")
    record = MachineRecord(name="m1", address="127.0.0.1", drives=1, etcd_peer_url="")

    async def is_leaving(here: agent.Agent) -> bool:
        leaving = encode(msgspec.structs.replace(record, leaving=True))
        await metastore.txn(Txn((), (Put(key, leaving),)))
        for job in ("_reconcile_etcd_member", "_reconcile_drives", "_announce_ready"):
            monkeypatch.setattr(here, job, nothing)
        await here._reconcile()
        return (await read_machines(metastore))["m1"].leaving

    here = agent.Agent(directory, settings, StateFile(directory), metastore, metastore, b"")
    assert not await is_leaving(here)
    assert await is_leaving(here)  # `leave` started in the meantime
    directory.mark_left()
    assert await is_leaving(
        agent.Agent(directory, settings, StateFile(directory), metastore, metastore, b"")
    )


async def test_drives_are_placed_while_etcd_rejects_a_member(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    directory, settings = first_machine(tmp_path)
    drive = MapDrive(Slot(0), DriveId(bytes(16)), "m2:9100", "m2", "default")
    cluster = ClusterMap(Epoch(1), (drive,), Scheme(1, 0))

    async def refused(*_: object) -> bool:
        raise OutcomeUnknown("unhealthy cluster")

    async def fine(*_: object) -> bool:
        return False

    async def ready(_: MachineSettings) -> str:
        return "http://127.0.0.1:9000"

    metastore: Any = MemoryMetastore(SystemClock())
    current = encode_record(CurrentMapEpochRecord(epoch=cluster.epoch))
    puts = (
        Put(keys.map_epoch_key(cluster.epoch), cluster.encode()),
        Put(keys.MAP_CURRENT, current),
    )
    await metastore.txn(Txn((), puts))
    here = agent.Agent(directory, settings, StateFile(directory), metastore, metastore, b"")
    monkeypatch.setattr(here, "_reconcile_etcd_member", refused)
    with pytest.raises(OutcomeUnknown):
        await here._reconcile()
    assert directory.state().mapped
    monkeypatch.setattr(here, "_reconcile_etcd_member", fine)
    monkeypatch.setattr(agent, "find_ready_url", ready)
    assert not await here._reconcile()  # although a drive is missing, which can last for days
