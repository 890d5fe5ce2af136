"""The agent, which reconciles one machine with its cluster.

The agent admits new machines, manages the etcd member, adds drives to the map and renews the
certificate. Each round compares the actual state with the desired state and takes the next step. So
it does not matter in which order machines start, or when one is killed.
"""

import asyncio
import hashlib
import json
import logging
import math
import threading
from collections.abc import Callable
from functools import partial

import msgspec

from ops.admin import cluster as cluster_admin
from ops.admin.drives.plans import map_warnings, max_shards_per_domain
from ops.config.cluster_ports import machine_addresses
from ops.config.credentials import checked_credentials
from ops.config.errors import ConfigError
from ops.errors import Refused
from ops.machine import certificates
from ops.machine.directory import EtcdStart, MachineFolder, MachineSettings
from ops.machine.etcd.maintenance import maintain_etcd
from ops.machine.etcd.membership import Action, initial_cluster, next_step, wanted_members
from ops.machine.etcd.peer_relay import start_relays
from ops.machine.etcd.program import cluster_version, describe_mismatch, require_compatible_program
from ops.machine.first_scheme import scheme_for_machines
from ops.machine.joining import Ask, Door, EtcdMismatch, NotYet
from ops.machine.moving import plan_member_changes, require_own_address
from ops.machine.peers import NOT_FOUND, Absences
from ops.machine.tokens import TokenRefused
from ops.processes.node.drives import cluster_of
from ops.processes.output import print_status
from ops.store.cluster_settings import open_cluster
from ops.store.directory import write_durably
from ops.store.map_store import MapStore
from placement.cluster_map import ClusterMap
from placement.errors import MetastoreUnavailable, PlacementError
from placement.map_changes import MapChangeError, add_drives
from placement.membership.records import (
    MACHINES,
    ClusterRecord,
    MachineRecord,
    MembershipError,
    decode,
    encode,
    matches_cluster_key,
)
from placement.membership.view import MembershipView
from placement.metastore.etcd import EtcdMember, EtcdMetastore
from placement.metastore.interface import DeleteRange, Put, Range, Txn, prefix_end
from placement.runtime.clock import SystemClock, SystemRandomness
from placement.runtime.supervised_tasks import gather_all
from placement.runtime.tls import TlsFiles, client_context
from placement.schemes import Scheme

LOOK_SECONDS = 0.3
CALM_SECONDS = 3.0
"""The interval between rounds when there was nothing to do."""
REACH_SECONDS = 60.0
"""The interval between checks of the certificate while etcd is unreachable."""
INIT_SECONDS = 30.0
TROUBLE_SECONDS = 10.0
"""An error is logged only after it has lasted this long. Many are transient, such as a move in
progress.
"""
_log = logging.getLogger("ostraka.machine")


async def run_agent(folder: MachineFolder, stop: asyncio.Event, ready: Callable[[], None]) -> None:
    """Run the agent until `stop` is set. Raises Refused or ConfigError."""
    ready()  # at once, so that the supervisor also detects a hang while the agent waits for etcd
    settings = folder.settings()
    assert settings is not None
    works = (_work(folder, settings), maintain_etcd(folder, settings), stop.wait())
    tasks = [asyncio.ensure_future(work) for work in works]
    await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
    for task in tasks:
        task.cancel()
    for outcome in await asyncio.gather(*tasks, return_exceptions=True):
        if isinstance(outcome, Exception):
            raise outcome


async def _work(folder: MachineFolder, settings: MachineSettings) -> None:
    clock = SystemClock()
    registered = threading.Event()
    start_relays(folder, settings, registered)
    metastore, cluster = await _reach_cluster(folder, settings, clock)
    _record_key_hash(folder, cluster)
    agent = Agent(folder, settings, metastore, cluster.cluster_id)
    door = Door(folder, clock, agent.check_machine)
    try:
        try:
            await door.open(settings.bind, settings.inner_port("join"))
        except OSError as error:
            port = settings.inner_port("join")
            raise Refused(f"cannot listen on port {port}: {error.strerror}") from error
        await agent.run(registered)
    finally:
        await door.close()
        await metastore.close()


def _record_key_hash(folder: MachineFolder, cluster: ClusterRecord) -> None:
    """Store the hash by which damage to the cluster key is detected without asking etcd."""
    try:
        key, state = folder.cluster_key.read_bytes(), folder.state()
        if not state.key_hash and matches_cluster_key(cluster, key):
            key_hash = hashlib.sha256(key).hexdigest()
            folder.write_state(msgspec.structs.replace(state, key_hash=key_hash))
    except OSError as error:  # the next start tries again
        _log.warning("cannot record the hash of the cluster key: %s", error)


async def _reach_cluster(
    folder: MachineFolder, settings: MachineSettings, clock: SystemClock
) -> tuple[EtcdMetastore, ClusterRecord]:
    """Connect to etcd, waiting as long as necessary. Raises Refused.

    The certificate is renewed between attempts, because a change of the clock can invalidate it.
    """
    cluster_id, is_told = await cluster_of(settings.drives), False
    while True:
        renew_certificate(folder, settings, clock.now_ns())
        try:
            async with asyncio.timeout(REACH_SECONDS):
                return await open_cluster(
                    folder.cluster_settings(), clock, SystemRandomness(), cluster_id=cluster_id
                )
        except TimeoutError:
            if not is_told:
                _log.warning(NOT_FOUND)
            is_told = True
        except (MembershipError, MetastoreUnavailable) as error:
            raise Refused(str(error)) from error


class Agent:
    """Reconciles this machine's record, etcd member and drives with the cluster, in rounds."""

    def __init__(
        self,
        folder: MachineFolder,
        settings: MachineSettings,
        metastore: EtcdMetastore,
        cluster_id: bytes,
    ) -> None:
        self._cluster_id = cluster_id
        self._folder = folder
        self._settings = settings
        self._metastore = metastore
        self._clock = SystemClock()
        self._view = MembershipView(metastore, self._clock)
        self._maps = MapStore(metastore)
        self._state = folder.state()
        self._absences = Absences(self._clock, settings.grace)
        self._said = self._trouble = ""
        self._troubled_since = 0.0
        self._ready = self._has_begun = False

    async def run(self, registered: threading.Event) -> None:
        """Run forever. Set `registered` once the cluster knows this machine at its current address."""
        while True:
            if self._has_begun:
                registered.set()
            try:
                busy = await self._look()
            except (
                PlacementError,
                MapChangeError,
                Refused,
                ConfigError,
                ValueError,
                OSError,
            ) as error:
                busy = True
                self._complain(str(error))
            else:
                self._trouble = ""
            await asyncio.sleep(LOOK_SECONDS if busy else CALM_SECONDS)

    def _complain(self, trouble: str) -> None:
        """Log an error once, after it has lasted for `TROUBLE_SECONDS`."""
        now = self._clock.monotonic()
        if trouble != self._trouble:
            self._trouble, self._troubled_since = trouble, now
        elif now - self._troubled_since > TROUBLE_SECONDS:
            self._troubled_since = math.inf
            _log.warning("still retrying after an error: %s", trouble)

    async def check_machine(self, ask: Ask) -> None:
        """Check whether a machine may join. Raises TokenRefused, or NotYet if it should retry."""
        if not ask.name or not ask.address:
            raise TokenRefused("the join request lacks the machine's name or address")
        if ask.cluster_id not in (b"", self._cluster_id):
            raise TokenRefused(
                "a drive of this machine belongs to another cluster or store. Use empty drives"
            )
        if ask.etcd_version:
            running = cluster_version(await self._metastore.maintenance.statuses())
            if describe_mismatch(ask.etcd_version, running):
                raise EtcdMismatch(ask.etcd_version, running)
        try:
            await self._demand_free(ask)
        except PlacementError as error:
            raise NotYet("the cluster's etcd does not respond") from error

    async def _demand_free(self, ask: Ask) -> None:
        """Raise TokenRefused if the name is in use. The name of a lost machine passes to its replacement."""
        machines = await machines_of(self._metastore)
        known = machines.get(ask.name)
        if known is None:
            return
        is_other = known.address not in (ask.address, *ask.former_addresses)
        if is_other:
            await self._view.load()
            if ask.name not in self._lost(machines):
                raise TokenRefused(
                    f"there is a machine {ask.name} at {known.address} already: choose another --name. To replace"
                    f" that machine, try again when it has been offline for {self._settings.grace:g} seconds (--grace)"
                )
        if is_other or known.leaving:  # a machine that was leaving joins as a new one
            await forget_machine(self._metastore, ask.name)

    async def _look(self) -> bool:
        """Run one round, and return whether more work may be due soon."""
        self._renew_certificate()
        require_own_address(self._settings)
        machines = await machines_of(self._metastore)
        own = machines.get(self._settings.name)
        if own is not None and own.leaving:
            if self._has_begun or self._folder.has_left():
                return False
            print_status(
                "this machine was restarted while leaving, so it stays in the cluster. Run "
                "`ostraka admin drive add` to use its drives again"
            )
        own = await self._register(own)
        self._has_begun = True
        machines[own.name] = own
        if (others := machine_addresses(machines.values(), own.name)) != self._state.others:
            self._write(others=others)
        await self._view.load()
        # Run both concurrently: etcd may reject a change for minutes, and the map for hours.
        done = await gather_all((self._keep_member(own, machines), self._place_drives(machines)))
        return not await self._tell_ready() or any(done)

    def _renew_certificate(self) -> None:
        renew_certificate(self._folder, self._settings, self._clock.now_ns())

    def _write(self, **changes: object) -> None:
        self._state = msgspec.structs.replace(self._state, **changes)
        self._folder.write_state(self._state)

    async def _register(self, known: MachineRecord | None) -> MachineRecord:
        settings = self._settings
        record = MachineRecord(
            name=settings.name,
            address=settings.address,
            drives=len(settings.drives),
            etcd_peer_url=settings.etcd_url("etcd peers"),
            region=settings.s3.region,
        )
        if known is not None and known.address not in (record.address, *settings.former_addresses):
            raise Refused(
                f"another machine, at {known.address}, has taken the name {record.name}. To use this one again, stop"
                f" it, move {self._folder.path} away and run `ostraka up --join TOKEN --name OTHER` with its drives"
            )
        if settings.former_addresses:
            await self._move_member()
        if record != known:
            await self._metastore.txn(Txn((), (Put(machine_key(record.name), encode(record)),)))
        if settings.former_addresses:
            self._folder.finish_move(settings.address)
            self._settings = msgspec.structs.replace(settings, former_addresses=[])
            print_status(f"the cluster now knows {settings.name} at {settings.address}")
        return record

    async def _move_member(self) -> None:
        api = self._metastore.member_api
        for change in plan_member_changes(self._settings, await api.all()):
            if change.peer_url:
                await api.set_peer_url(change.member_id, change.peer_url)
            else:
                await api.remove(change.member_id)

    # -- etcd -----------------------------------------------------------------------------------

    async def _keep_member(self, own: MachineRecord, machines: dict[str, MachineRecord]) -> bool:
        """Take the next step for this machine's etcd member, and return whether there was one."""
        api = self._metastore.member_api
        members = await api.all()
        self._folder.write_endpoints(voters(members) or self._folder.endpoints.read_text().split())
        step = next_step(
            own,
            runs=self._has_member(),
            members=members,
            machines=machines.values(),
            lost=self._lost(machines),
            members_max=self._settings.etcd_members,
        )
        if step.action in (Action.ADD, Action.START) and (advice := self._folder.unmounted_etcd()):
            raise Refused(advice)  # the member's data may return with the mount
        if step.action is Action.ADD:
            statuses = await self._metastore.maintenance.statuses()
            await require_compatible_program(self._settings.etcd_program, statuses)
            if step.remove:
                await api.remove(step.remove)
            self._put_data_aside()
            members = await api.add_learner(own.etcd_peer_url)
        if step.action in (Action.ADD, Action.START):
            self._write(etcd=EtcdStart(state="existing", members=initial_cluster(own, members)))
        elif step.action is Action.FORGET:
            self._write(etcd=None)
            # The supervisor stops the member. Its data is moved aside later, by the next ADD.
        elif step.action is Action.REMOVE:
            await api.remove(step.remove)
        elif step.action is Action.PROMOTE:
            mine = next(m for m in members if own.etcd_peer_url in m.peer_urls)
            await api.promote(mine.id)
        return step.action is not Action.NOTHING

    def _has_member(self) -> bool:
        """Return whether this machine's etcd member can run, and record when it first has data."""
        start = self._state.etcd
        if start is not None and not start.has_run and self._folder.has_etcd_data():
            self._write(etcd=msgspec.structs.replace(start, has_run=True))
        return self._folder.has_member(self._state)

    def _lost(self, machines: dict[str, MachineRecord]) -> set[str]:
        there = {node.host for node in self._view.nodes.values()} | {self._settings.name}
        return self._absences.lost(machines, there)

    def _put_data_aside(self) -> None:
        """Move the etcd data aside. Earlier copies are deleted, because each can be as large as the
        quota.
        """
        if self._folder.has_etcd_data():
            self._folder.drop_former_etcd()
        self._folder.put_etcd_aside(self._clock.now_ns())

    # -- the map --------------------------------------------------------------------------------

    async def _place_drives(self, machines: dict[str, MachineRecord]) -> bool:
        """Create the first map or add this machine's new drives to it. Return whether there was
        work to do.
        """
        now, _ = await self._maps.current()
        if now is None:
            await self._begin(machines)
            return True
        if not self._state.mapped:
            self._write(mapped=True)
        own = [d for d in self._view.drives.values() if d.host == self._settings.name]
        known = {drive.drive_id for drive in now.drives} | set(
            map(bytes.fromhex, self._state.placed)
        )
        new = [drive for drive in own if drive.drive not in known]
        if new:
            await self._maps.change(partial(add_drives, records=new))
            print_status(
                "added new drives, and shards will be moved to them: "
                f"{', '.join(d.path for d in new)}"
            )
        placed = sorted({drive.drive.hex() for drive in own} | set(self._state.placed))
        if placed != self._state.placed:
            self._write(placed=placed)
        return bool(new)

    async def _begin(self, machines: dict[str, MachineRecord]) -> None:
        """On the first machine, create the first map once all machines have registered their
        drives.
        """
        settings = self._settings
        if not settings.machines:
            return
        records = list(self._view.drives.values())
        there = [
            name
            for name, machine in sorted(machines.items())
            if sum(record.host == name for record in records) >= machine.drives
        ]
        if there:
            self._tell(
                f"{len(there)} of {settings.machines} machines have joined: {', '.join(there)}"
            )
        if len(there) < settings.machines:
            return
        # Wait for all etcd members, so that the metadata is redundant before the first object is
        # stored.
        voting = len(voters(await self._metastore.member_api.all()))
        if voting < wanted_members(len(there), settings.etcd_members):
            return
        content = json.loads(self._folder.credentials.read_text())
        made: ClusterMap = await cluster_admin.init(
            self._folder.cluster_settings(),
            checked_credentials(content["access_key"], content["secret_key"]),
            scheme=Scheme.parse(settings.scheme)
            if settings.scheme
            else scheme_for_machines(records),
            drives=len(records),
            wait_seconds=INIT_SECONDS,
        )
        print_status(f"new cluster: {len(made.drives)} drives, scheme {made.scheme}")
        if len(there) > 1 and max_shards_per_domain(made) <= made.scheme.m:
            print_status("reads and writes continue if any one machine fails")
            return
        for warning in map_warnings(made):
            print_status(f"warning: {warning.message}")

    def _tell(self, words: str) -> None:
        if words != self._said:
            self._said = words
            print_status(words)

    async def _tell_ready(self) -> bool:
        """Return whether the gateway has become ready, and print its URL the first time."""
        if not self._ready and (url := await find_ready_url(self._settings)):
            self._ready = True
            print_status(f"ready {url}")
        return self._ready


def voters(members: list[EtcdMember]) -> list[str]:
    """Return the client URLs of the etcd members that are not learners."""
    return sorted(url for member in members if not member.learner for url in member.client_urls)


def machine_key(name: str) -> bytes:
    """Return the etcd key of a machine's record."""
    return MACHINES + name.encode()


async def forget_machine(metastore: EtcdMetastore, name: str) -> None:
    """Delete a machine's record from the cluster. Raises MetastoreUnavailable."""
    await metastore.txn(Txn((), (DeleteRange(machine_key(name)),)))


async def machines_of(metastore: EtcdMetastore) -> dict[str, MachineRecord]:
    """Return the records of the cluster's machines, by name. Raises MetastoreUnavailable or
    MembershipError.
    """
    found = await metastore.range(Range(MACHINES, prefix_end(MACHINES)))
    records = [decode(MachineRecord, kv.value) for kv in found.kvs]
    return {record.name: record for record in records}


def renew_certificate(folder: MachineFolder, settings: MachineSettings, now_ns: int) -> None:
    """Issue this machine's certificate if it is missing, due for renewal or for another address.

    The private key is kept, so the two files match at every moment.
    """
    if folder.certificate.exists():
        current = folder.certificate.read_bytes()
        if certificates.is_for_address(current, settings.address) and not certificates.is_due(
            current, now_ns
        ):
            return
    if not folder.key.exists():
        write_durably(folder.key, certificates.new_key())
    made = certificates.new_certificate(
        folder.authority.read_bytes(),
        folder.authority_key.read_bytes(),
        folder.key.read_bytes(),
        settings.name,
        settings.address,
        now_ns,
    )
    write_durably(folder.certificate, made)


async def find_ready_url(settings: MachineSettings) -> str:
    """Return an S3 URL at which this machine's gateway is ready, or "" if it is not ready.

    The machine's address is preferred, but `--bind` may keep the gateway from listening there.
    """
    local = {"0.0.0.0": "127.0.0.1", "::": "::1"}.get(settings.bind, settings.bind)  # noqa: S104
    if not await _is_ready_at(settings, local):
        return ""
    responds = local == settings.address or await _is_ready_at(settings, settings.address)
    return settings.s3_url(settings.address if responds else local)


async def _is_ready_at(settings: MachineSettings, host: str) -> bool:
    """Return whether the gateway at `host` passes its readiness check."""
    certificate = settings.s3.tls_cert
    writer = None
    try:
        tls = client_context(TlsFiles(str(certificate)), pinned=True) if certificate else None
        async with asyncio.timeout(2.0):
            reader, writer = await asyncio.open_connection(host, settings.admin_port, ssl=tls)
            writer.write(b"GET /health/ready HTTP/1.0\r\nHost: localhost\r\n\r\n")
            return b" 200 " in await reader.readline()
    except (OSError, ValueError, TimeoutError):
        return False
    finally:
        if writer is not None:
            writer.close()
