"""The agent, which reconciles one machine with its cluster.

The agent admits new machines, manages the etcd member, adds drives to the map and renews the
certificate. It repeatedly compares the actual state with the desired state, and makes the next
change that is needed. So it does not matter in which order machines start, or when one is killed.
"""

import asyncio
import contextlib
import hashlib
import json
import logging
import math
import threading
from collections.abc import Callable, Sequence
from functools import partial

import msgspec

from gateway.http_client.client import REQUEST_ERRORS, HttpClient
from gateway.metadata import keys
from ops.admin import cluster as cluster_admin
from ops.admin.drives.edits import online_drives
from ops.admin.drives.plans import max_shards_per_domain, redundancy_warnings
from ops.config.cluster_ports import machine_addresses
from ops.config.credentials import validate_credentials
from ops.config.errors import ConfigError
from ops.config.keep_times import DEFAULT_HISTORY_SUGGESTION
from ops.errors import OperationFailed
from ops.machine import certificates
from ops.machine.directory import (
    EtcdBootstrap,
    MachineDirectory,
    MachineSettings,
    MachineState,
    StateFile,
)
from ops.machine.etcd.admission import MemberAdmission
from ops.machine.etcd.maintenance import maintain_etcd
from ops.machine.etcd.membership import (
    MemberAction,
    client_endpoints,
    initial_cluster_option,
    plan_membership_step,
    rank_among_spares,
    voter_urls,
)
from ops.machine.etcd.peer_relay import start_relays
from ops.machine.etcd.program import (
    cluster_version,
    describe_version_mismatch,
    require_compatible_program,
)
from ops.machine.first_scheme import scheme_for_machines
from ops.machine.joining import EtcdMismatch, JoinDeferred, JoinRequest, JoinServer
from ops.machine.moving import plan_member_changes, require_own_address
from ops.machine.new_secrets import install_secret
from ops.machine.peers import ETCD_UNREACHABLE_MESSAGE, OfflineMachines
from ops.machine.tokens import TokenRejected
from ops.processes.node.drives import read_cluster_id
from ops.processes.output import print_status
from ops.store.cluster_settings import ClusterStores, open_cluster
from ops.store.directory import write_durably
from ops.store.map_store import MapStore
from placement.cluster_map import ClusterMap
from placement.errors import PlacementError
from placement.key_chain import decode_keys
from placement.map_changes import MapChangeError, add_drives
from placement.membership.records import (
    DRIVES,
    MACHINES,
    NODES,
    ClusterRecord,
    MachineRecord,
    encode,
    machine_key,
    matches_cluster_key,
    read_machines,
    target_member_count,
)
from placement.membership.rotation import read_rotations
from placement.membership.view import MembershipView
from placement.metastore.etcd import EtcdMetastore
from placement.metastore.interface import DeleteRange, Metastore, Put, Txn
from placement.metastore.key_watch import KeyWatch
from placement.rpc.handshake import format_address
from placement.runtime.clock import SystemClock, SystemRandomness, pause_until_tick
from placement.runtime.paths import path_exists
from placement.runtime.supervised_tasks import gather_all, run_until_first_ends
from placement.runtime.tls import TlsFiles, client_context
from placement.schemes import Scheme

BUSY_POLL_SECONDS = 0.3
IDLE_POLL_SECONDS = 3.0
"""How long the agent waits before it checks the machine again, if there was nothing to do."""
CONNECT_ATTEMPT_SECONDS = 60.0
"""The interval between checks of the certificate while etcd is unreachable."""
CLUSTER_INIT_TIMEOUT_SECONDS = 30.0
DRIVE_REGISTRATION_WAIT_SECONDS = 10.0
"""How long new drives wait for the machine's other drives, so that shards move only once."""
ERROR_LOG_DELAY_SECONDS = 10.0
"""An error is logged only after it has lasted this long, because many are transient."""
_log = logging.getLogger("ostraka.machine")


async def run_agent(
    directory: MachineDirectory, stop: asyncio.Event, ready: Callable[[], None]
) -> None:
    """Run the agent until `stop` is set. Raises OperationFailed or ConfigError."""
    ready()  # at once, so that the supervisor also detects a hang while the agent waits for etcd
    settings = directory.settings()
    assert settings is not None
    state = StateFile(directory)
    await run_until_first_ends(
        _reconcile_and_serve_joins(directory, settings, state),
        maintain_etcd(directory, settings, state),
        stop.wait(),
    )


async def _reconcile_and_serve_joins(
    directory: MachineDirectory, settings: MachineSettings, state: StateFile
) -> None:
    clock = SystemClock()
    registered = threading.Event()
    start_relays(directory, settings, registered)
    stores = await _connect_to_cluster(directory, settings, clock)
    membership, metastore, cluster, _ = stores
    _record_key_hash(directory, state, cluster)
    agent = Agent(directory, settings, state, membership, metastore, cluster.cluster_id)
    join_server = JoinServer(
        directory, clock, agent.check_join_request, partial(install_secret, directory, membership)
    )
    try:
        try:
            await join_server.open(settings.bind, settings.internal_port("join"))
        except OSError as error:
            port = settings.internal_port("join")
            raise OperationFailed(f"cannot listen on port {port}: {error.strerror}") from error
        await agent.run(registered)
    finally:
        await join_server.close()
        await agent.close()
        await stores.close()


def _record_key_hash(directory: MachineDirectory, state: StateFile, cluster: ClusterRecord) -> None:
    """Store the cluster key's hash, so that a damaged key file can be detected without etcd."""
    try:
        key = directory.cluster_key.read_bytes()
        if not state.current.key_hash and matches_cluster_key(cluster, key):
            state.update(key_hash=hashlib.sha256(decode_keys(key)[0]).hexdigest())
    except OSError as error:  # the next start tries again
        _log.warning("cannot record the hash of the cluster key: %s", error)


async def _connect_to_cluster(
    directory: MachineDirectory, settings: MachineSettings, clock: SystemClock
) -> ClusterStores:
    """Connect to etcd, waiting as long as necessary. Raises OperationFailed.

    The certificate is renewed between attempts, because a change of the clock can invalidate it.
    """
    cluster_id, has_warned = await read_cluster_id(settings.drives), False
    while True:
        renew_certificate(directory, settings, clock.now_ns())
        try:
            async with asyncio.timeout(CONNECT_ATTEMPT_SECONDS):
                return await open_cluster(
                    directory.cluster_settings(), clock, SystemRandomness(), cluster_id=cluster_id
                )
        except TimeoutError:
            if not has_warned:
                _log.warning(ETCD_UNREACHABLE_MESSAGE)
            has_warned = True


class Agent:
    """Keeps this machine's record, etcd member and drives consistent with the cluster."""

    def __init__(
        self,
        directory: MachineDirectory,
        settings: MachineSettings,
        state: StateFile,
        membership: EtcdMetastore,
        metastore: Metastore,
        cluster_id: bytes,
    ) -> None:
        self._cluster_id = cluster_id
        self._directory = directory
        self._settings = settings
        self._membership = membership
        self._clock = SystemClock()
        self._view = MembershipView(membership, self._clock)
        self._admission = MemberAdmission(membership, self._clock)
        self._maps = MapStore(metastore)
        self._state = state
        self._absences = OfflineMachines(self._clock, settings.grace)
        self._last_status = self._last_error = ""
        self._error_since = 0.0
        self._new_drives_since = math.inf
        self._ready = self._is_registered = False
        self._watches = (
            KeyWatch(membership, self._clock, prefixes=[MACHINES, NODES, DRIVES]),
            KeyWatch(metastore, self._clock, prefixes=[keys.MAP_CURRENT]),
        )
        self._members: Sequence[object] = ()
        """etcd's members at the last reconciliation."""
        self._settled: tuple[float, MachineState] | None = None
        """When the last reconciliation began and the state then, if it left nothing to wait for."""

    async def run(self, registered: threading.Event) -> None:
        """Reconcile forever. Set `registered` once the cluster has this machine's current
        address.
        """
        while True:
            if self._is_registered:
                registered.set()
            try:
                busy = await self._reconcile()
            except (
                PlacementError,
                MapChangeError,
                OperationFailed,
                ConfigError,
                ValueError,
                OSError,
            ) as error:
                busy = True
                self._log_error_if_persistent(str(error))
            else:
                self._last_error = ""
            pause = pause_until_tick(self._clock.monotonic(), IDLE_POLL_SECONDS)
            await asyncio.sleep(BUSY_POLL_SECONDS if busy else pause)

    def _log_error_if_persistent(self, message: str) -> None:
        """Log an error once, after it has lasted for `ERROR_LOG_DELAY_SECONDS`."""
        now = self._clock.monotonic()
        if message != self._last_error:
            self._last_error, self._error_since = message, now
        elif now - self._error_since > ERROR_LOG_DELAY_SECONDS:
            self._error_since = math.inf
            _log.warning("still retrying after an error: %s", message)

    async def close(self) -> None:
        for watch in self._watches:
            await watch.close()

    async def check_join_request(self, request: JoinRequest) -> None:
        """Raise TokenRejected if a machine may not join, or JoinDeferred if it should retry
        later.
        """
        if not request.name or not request.address:
            raise TokenRejected("the join request lacks the machine's name or address")
        if request.cluster_id not in (b"", self._cluster_id):
            raise TokenRejected(
                "a drive of this machine belongs to another cluster or store. Use empty drives"
            )
        if request.etcd_version:
            running = cluster_version(await self._membership.maintenance.statuses())
            if describe_version_mismatch(request.etcd_version, running):
                raise EtcdMismatch(request.etcd_version, running)
        try:
            await self._require_free_name(request)
        except PlacementError as error:
            raise JoinDeferred("the cluster's etcd does not respond") from error

    async def _require_free_name(self, request: JoinRequest) -> None:
        """Raise TokenRejected if the joining machine's name belongs to a machine that is not
        lost.
        """
        rotation = (await read_rotations(self._membership)).unfinished_key
        if rotation is not None and rotation.is_leaked:  # the token may have leaked too
            raise JoinDeferred("the cluster is replacing keys that have leaked")
        machines = await read_machines(self._membership)
        known = machines.get(request.name)
        if known is None:
            return
        is_other = known.address not in (request.address, *request.former_addresses)
        if is_other:
            await self._view.load()
            if request.name not in self._lost_machines(machines):
                raise TokenRejected(
                    f"there is a machine {request.name} at {known.address} already: choose another --name. To replace"
                    f" that machine, try again when it has been offline for {self._settings.grace:g} seconds (--grace)"
                )
        if is_other or known.leaving:  # a machine that was leaving joins as a new one
            await delete_machine_record(self._membership, request.name)

    async def _reconcile(self) -> bool:
        """Make the changes that are needed now, and return whether more may be due soon."""
        self._renew_certificate()
        require_own_address(self._settings)
        if await self._is_idle():
            self._absences.record_all_online()
            return False
        self._settled, start = None, (self._clock.monotonic(), self._state.current)
        machines = await read_machines(self._membership)
        own = machines.get(self._settings.name)
        if (
            own is None
            and self._settings.name in (await read_rotations(self._membership)).locked_out
        ):
            print_status("this machine was locked out of its cluster, and stops")
            self._directory.mark_left()
            return False
        if own is not None and own.leaving:
            if self._is_registered or self._directory.has_left():
                return False
            print_status(
                "this machine was restarted while leaving, so it stays in the cluster. Run "
                "`ostraka admin drive add` to use its drives again"
            )
        own = await self._register(own)
        self._is_registered = True
        machines[own.name] = own
        if (others := machine_addresses(machines.values(), own.name)) != self._state.current.others:
            self._state.update(others=others)
        await self._view.load()
        # Run both concurrently: etcd may reject a change for minutes, and the map for hours.
        done = await gather_all(
            (self._reconcile_etcd_member(own, machines), self._reconcile_drives(machines))
        )
        is_busy = not await self._announce_ready() or any(done)
        if not is_busy and machines.keys() <= {node.host for node in self._view.nodes.values()}:
            self._settled = start
        return is_busy

    async def _is_idle(self) -> bool:
        """Return whether nothing has changed since a reconciliation that found all in order.

        etcd's members cannot be watched, so they are read every time.
        """
        if self._settled is None:
            return False
        began, state = self._settled
        return (
            all(watch.can_skip_poll(began) for watch in self._watches)
            and state == self._state.current
            and await self._membership.member_api.all() == self._members
        )

    def _renew_certificate(self) -> None:
        renew_certificate(self._directory, self._settings, self._clock.now_ns())

    async def _register(self, known: MachineRecord | None) -> MachineRecord:
        settings = self._settings
        record = MachineRecord(
            name=settings.name,
            address=settings.address,
            drives=len(settings.drives),
            etcd_peer_url=settings.etcd_url("etcd peers"),
            region=settings.s3.region,
            etcd_members=settings.etcd_members,
        )
        if known is not None and known.address not in (record.address, *settings.former_addresses):
            self._state.update(is_name_taken=True)
            await self._stop_etcd_if_replaced()
            raise OperationFailed(
                f"another machine, at {known.address}, has taken the name {record.name}. To use this one again, stop"
                f" it, move {self._directory.path} away and run `ostraka up --join TOKEN --name OTHER` with its drives"
            )
        self._state.update(is_name_taken=False)
        if settings.former_addresses:
            await self._update_etcd_peer_urls()
        if record != known:
            await self._membership.txn(Txn((), (Put(machine_key(record.name), encode(record)),)))
        if settings.former_addresses:
            self._directory.finish_address_change(settings.address)
            self._settings = msgspec.structs.replace(settings, former_addresses=[])
            print_status(f"the cluster now knows {settings.name} at {settings.address}")
        return record

    async def _stop_etcd_if_replaced(self) -> None:
        """Stop this machine's etcd member if the machine that has taken its name is running.

        A clone's member has the same ID, so the two would disrupt each other. The data is kept.
        """
        if self._state.current.etcd is None:
            return
        await self._view.load()
        is_running = any(node.host == self._settings.name for node in self._view.nodes.values())
        url = self._settings.etcd_url("etcd peers")
        members = await self._membership.member_api.all()
        if is_running and not any(url in member.peer_urls for member in members):
            self._state.update(etcd=None)

    async def _update_etcd_peer_urls(self) -> None:
        api = self._membership.member_api
        for change in plan_member_changes(self._settings, await api.all()):
            if change.peer_url:
                await api.set_peer_url(change.member_id, change.peer_url)
            else:
                await api.remove(change.member_id)

    # -- etcd -----------------------------------------------------------------------------------

    async def _reconcile_etcd_member(
        self, own: MachineRecord, machines: dict[str, MachineRecord]
    ) -> bool:
        """Make the next change to this machine's etcd membership, and return whether one was
        due.
        """
        api = self._membership.member_api
        self._members = members = await api.all()
        self._directory.write_endpoints(
            client_endpoints(members, machines.values())
            or self._directory.endpoints.read_text().split()
        )
        lost = self._lost_machines(machines)
        step = plan_membership_step(
            own,
            runs=self._can_run_etcd_member(),
            members=members,
            machines=machines.values(),
            lost=lost,
            members_max=self._settings.etcd_members,
        )
        if not step.remove:
            self._admission.record_no_removal_due()
        if step.action in (MemberAction.ADD, MemberAction.START) and (
            advice := self._directory.etcd_mount_error()
        ):
            raise OperationFailed(advice)  # the member's data may return with the mount
        if step.action is MemberAction.ADD:
            statuses = await self._membership.maintenance.statuses()
            self._admission.require_ready(statuses)
            await require_compatible_program(self._settings.etcd_program, statuses)
            if step.remove:
                removed = next(member for member in members if member.id == step.remove)
                if not removed.learner and own.etcd_peer_url not in removed.peer_urls:
                    rank = rank_among_spares(own, members, machines.values(), lost)
                    await self._admission.verify_before_removal(rank)
                await api.remove(step.remove)
            self._archive_etcd_data()
            members = await api.add_learner(own.etcd_peer_url)
        if step.action in (MemberAction.ADD, MemberAction.START):
            mine = next(m for m in members if own.etcd_peer_url in m.peer_urls)
            await self._admission.verify_leader(mine.id)
            self._state.update(
                etcd=EtcdBootstrap(state="existing", members=initial_cluster_option(own, members))
            )
        elif step.action is MemberAction.FORGET:
            self._state.update(etcd=None)
            # The supervisor stops the member. Its data is moved aside later, by the next ADD.
        elif step.action is MemberAction.REMOVE:
            await api.remove(step.remove)
        elif step.action is MemberAction.PROMOTE:
            mine = next(m for m in members if own.etcd_peer_url in m.peer_urls)
            await api.promote(mine.id)
        return step.action is not MemberAction.NOTHING

    def _can_run_etcd_member(self) -> bool:
        """Return whether this machine's etcd member can run, and record when it first has data."""
        start = self._state.current.etcd
        if start is not None and not start.has_run and self._directory.has_etcd_data():
            self._state.update(etcd=msgspec.structs.replace(start, has_run=True))
        return self._directory.has_startable_etcd_member(self._state.current)

    def _lost_machines(self, machines: dict[str, MachineRecord]) -> set[str]:
        online = {node.host for node in self._view.nodes.values()} | {self._settings.name}
        return self._absences.find_lost(machines, online)

    def _archive_etcd_data(self) -> None:
        """Move the etcd data aside. Delete earlier copies, which can each fill the quota."""
        if self._directory.has_etcd_data():
            self._directory.delete_archived_etcd_data()
        self._directory.archive_etcd_data(self._clock.now_ns())

    # -- the map --------------------------------------------------------------------------------

    async def _reconcile_drives(self, machines: dict[str, MachineRecord]) -> bool:
        """Create the first map or add new drives to it. Return whether there was work to do."""
        cluster_map, _ = await self._maps.current()
        if cluster_map is None:
            await self._create_first_map(machines)
            return True
        if not self._state.current.mapped:
            self._state.update(mapped=True)
        own = [d for d in self._view.drives.values() if d.host == self._settings.name]
        known = {drive.drive_id for drive in cluster_map.drives} | set(
            map(bytes.fromhex, self._state.current.placed)
        )
        new = [drive for drive in own if drive.drive not in known]
        now = self._clock.monotonic()
        self._new_drives_since = min(self._new_drives_since, now) if new else math.inf
        if new:
            is_partial = len(own) < len(self._settings.drives)
            if is_partial and now - self._new_drives_since < DRIVE_REGISTRATION_WAIT_SECONDS:
                return True
            online = online_drives(self._view.drives)
            await self._maps.change(partial(add_drives, records=new, online=online))
            print_status(
                "added new drives, and shards will be moved to them: "
                f"{', '.join(d.path for d in new)}"
            )
        placed = sorted({drive.drive.hex() for drive in own} | set(self._state.current.placed))
        if placed != self._state.current.placed:
            self._state.update(placed=placed)
        return bool(new)

    async def _create_first_map(self, machines: dict[str, MachineRecord]) -> None:
        """On the first machine, create the first map once all drives are registered."""
        settings = self._settings
        if not settings.machines:
            return
        records = list(self._view.drives.values())
        online = [
            name
            for name, machine in sorted(machines.items())
            if sum(record.host == name for record in records) >= machine.drives
        ]
        if online:
            self._print_if_changed(
                f"{len(online)} of {settings.machines} machines have joined: {', '.join(online)}"
            )
        if len(online) < settings.machines:
            return
        # Wait for all etcd members, so that the metadata is redundant before the first object is
        # stored.
        voting = len(voter_urls(await self._membership.member_api.all()))
        if voting < target_member_count(len(online), settings.etcd_members):
            return
        content = json.loads(self._directory.credentials.read_text())
        first_map: ClusterMap = await cluster_admin.init(
            self._directory.cluster_settings(),
            validate_credentials(content["access_key"], content["secret_key"]),
            scheme=Scheme.parse(settings.scheme)
            if settings.scheme
            else scheme_for_machines(records),
            drives=len(records),
            wait_seconds=CLUSTER_INIT_TIMEOUT_SECONDS,
        )
        print_status(f"new cluster: {len(first_map.drives)} drives, scheme {first_map.scheme}")
        if settings.s3.default_keep is None:
            print_status(DEFAULT_HISTORY_SUGGESTION)
        if len(online) > 1 and max_shards_per_domain(first_map) <= first_map.scheme.m:
            print_status("reads and writes continue if any one machine fails")
            return
        for warning in redundancy_warnings(first_map):
            print_status(f"warning: {warning.message}")

    def _print_if_changed(self, message: str) -> None:
        if message != self._last_status:
            self._last_status = message
            print_status(message)

    async def _announce_ready(self) -> bool:
        """Return whether the gateway has become ready, and print its URL the first time."""
        if not self._ready and (url := await find_ready_url(self._settings)):
            self._ready = True
            print_status(f"ready {url}")
        return self._ready


async def delete_machine_record(membership: EtcdMetastore, name: str) -> None:
    """Delete a machine's record from the cluster. Raises MetastoreUnavailable."""
    await membership.txn(Txn((), (DeleteRange(machine_key(name)),)))


def renew_certificate(directory: MachineDirectory, settings: MachineSettings, now_ns: int) -> None:
    """Issue this machine's certificate if it is missing, due for renewal or for another address.

    The private key is kept, so the two files match at every moment.
    """
    if path_exists(directory.certificate):
        current = directory.certificate.read_bytes()
        if certificates.is_for_address(
            current, settings.address
        ) and not certificates.needs_renewal(current, now_ns):
            return
    if not path_exists(directory.key):
        write_durably(directory.key, certificates.new_key())
    certificate = certificates.new_certificate(
        directory.ca_certificate.read_bytes(),
        directory.ca_key.read_bytes(),
        directory.key.read_bytes(),
        settings.name,
        settings.address,
        now_ns,
    )
    write_durably(directory.certificate, certificate)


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
    certificate = settings.s3.tls_cert
    url = f"{'https' if certificate else 'http'}://{format_address(host, settings.admin_port)}"
    try:
        tls = client_context(TlsFiles(str(certificate)), pinned=True) if certificate else None
        client = HttpClient(timeout_seconds=2.0, body_size_bytes_max=4096, tls=tls, is_direct=True)
        with contextlib.closing(client):
            return (await client.request("GET", f"{url}/health/ready", {})).status == 200
    except REQUEST_ERRORS:
        return False
