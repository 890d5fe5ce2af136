"""Reads the cluster connection settings, and opens etcd with them."""

import asyncio
import logging
import os
import ssl
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import NamedTuple

import msgspec

from gateway.metadata import keys
from ops.config.environment import ETCD_SERVER_NAME, NODE_CA
from ops.config.errors import ConfigError
from ops.config.process_settings import ClusterSettings
from ops.errors import OperationFailed, convert_errors
from ops.store.database_records import ClusterPostgresMetastore, open_database
from ops.store.key_file import read_cluster_key, reread_cluster_key
from ops.store.key_follower import KeyFollower
from placement.errors import MetastoreDenied, MetastoreUnavailable
from placement.key_chain import KeyChain
from placement.membership.movable_records import ClusterMetastore, EtcdOrPostgresMetastore
from placement.membership.records import (
    CLUSTER,
    ClusterRecord,
    MembershipError,
    NodeRecord,
    WrongCluster,
    cluster_id_condition,
    join_cluster,
)
from placement.metastore.etcd import EtcdMetastore, EtcdOptions, open_etcd
from placement.metastore.interface import Metastore
from placement.metastore.postgres.database import PooledDatabase
from placement.metastore.relay.link import RelayLinks
from placement.metastore.relay.reads import RelayedDatabase
from placement.metastore.relay.watches import RelayedMetastore, WatchSource
from placement.rpc.client import RpcClient
from placement.rpc.handshake import ClusterKey, TcpEndpoint, parse_address
from placement.runtime.clock import Clock, Randomness
from placement.runtime.tls import TlsFiles, client_context
from placement.runtime.user_files import UserFileError, read_pem_file, read_text_file

RETRY_SECONDS = 1.0
log = logging.getLogger("ostraka.cluster")


def etcd_options(settings: ClusterSettings) -> EtcdOptions:
    """Convert the settings to etcd client options. Raises ValueError if they are invalid."""
    return EtcdOptions(
        endpoints=tuple(settings.etcd),
        endpoints_file=settings.etcd_file,
        local_endpoint=settings.etcd_local,
        files=TlsFiles(settings.etcd_ca, settings.etcd_cert, settings.etcd_key),
        server_name=settings.etcd_server_name,
        data_prefixes=(keys.OBJECTS, keys.VERSIONS, keys.UPLOADS, keys.PARTS),
    )


def cluster_settings(
    etcd: Sequence[str],
    ca: Path | None,
    cert: Path | None,
    key: Path | None,
    cluster_key_file: Path | None,
) -> ClusterSettings:
    """Build validated cluster settings from command-line options. Raises ConfigError.

    The CA for node certificates comes from the environment.
    """
    settings = settings_without_cluster_key(etcd, ca, cert, key)
    if cluster_key_file is None:
        raise ConfigError("no cluster key was given: pass --cluster-key-file FILE")
    return msgspec.structs.replace(
        settings,
        cluster_key=read_cluster_key_file(cluster_key_file),
        cluster_key_file=str(cluster_key_file.absolute()),
        node_ca=_require_pem_file(Path(node_ca)) if (node_ca := os.environ.get(NODE_CA)) else "",
    )


def settings_without_cluster_key(
    etcd: Sequence[str], ca: Path | None, cert: Path | None, key: Path | None
) -> ClusterSettings:
    """Build validated settings that reach only etcd. Raises ConfigError.

    The name in etcd's certificate comes from the environment.
    """
    urls = [url for text in etcd for url in text.split(",") if url]
    listed = [url.removeprefix("@") for url in urls if url.startswith("@")]
    if listed:
        if len(urls) > 1:
            raise ConfigError(
                "--etcd takes either member URLs or a single @FILE that lists them, not both"
            )
        urls = _read_config_file(read_text_file, Path(listed[0])).split()
    if not urls:
        raise ConfigError("no etcd members were given: pass --etcd URL once for each member")
    settings = ClusterSettings(
        etcd=urls,
        etcd_file=str(Path(listed[0]).absolute()) if listed else "",
        cluster_key=b"",
        etcd_ca=_require_pem_file(ca),
        etcd_cert=_require_pem_file(cert),
        etcd_key=_require_pem_file(key),
        etcd_server_name=os.environ.get(ETCD_SERVER_NAME, ""),
    )
    with convert_errors(ValueError, to=ConfigError):
        options = etcd_options(settings)
    if options.tls:
        try:
            client_context(options.files)
        except (OSError, ValueError) as error:
            raise ConfigError(f"the certificates for etcd cannot be used: {error}") from error
    return settings


def _require_pem_file(path: Path | None) -> str:
    """Check that the file is in PEM format and return its absolute path, or "" for None."""
    if path is None:
        return ""
    _read_config_file(read_pem_file, path)
    return str(path.absolute())


def read_cluster_key_file(path: Path) -> bytes:
    """Read the file that `--cluster-key-file` names. Raises ConfigError."""
    data = _read_config_file(read_cluster_key, path)
    # Allow group read access, which Kubernetes uses to give a secret to a non-root process.
    if path.stat().st_mode & 0o037:
        raise ConfigError(f"{path} is accessible to other users: restrict it with chmod 600")
    return data


def current_cluster_key(settings: ClusterSettings) -> bytes:
    """Return the cluster key, which may have been rotated since the settings were read."""
    return reread_cluster_key(settings.cluster_key_file, settings.cluster_key)


def _read_config_file[Content](reader: Callable[[Path], Content], path: Path) -> Content:
    with convert_errors(UserFileError, to=ConfigError):
        return reader(path)


def node_tls_context(settings: ClusterSettings) -> ssl.SSLContext:
    """Return the TLS context for connections to nodes. Raises ConfigError.

    A node's certificate must match the dialed host. The cluster key is verified with or without
    TLS.
    """
    try:
        return client_context(TlsFiles(settings.node_ca))
    except (OSError, ValueError) as error:
        raise ConfigError(f"the CA file for node certificates cannot be read: {error}") from error


def node_endpoint(
    node: NodeRecord, cluster_key: bytes | KeyChain, tls: ssl.SSLContext, local_socket: str = ""
) -> TcpEndpoint:
    """Return the endpoint at which a registered node is reached."""
    host, port = parse_address(node.address)
    key = ClusterKey(cluster_key)
    return TcpEndpoint(host, port, key, tls if node.tls else None, local_socket, node.ip, node.name)


class ClusterStores(NamedTuple):
    """A cluster's membership store (etcd), its metadata store, etcd's cluster record and the keys."""

    membership: EtcdMetastore
    metastore: EtcdOrPostgresMetastore
    record: ClusterRecord
    keys: KeyFollower

    async def close(self) -> None:
        await self.keys.close()
        await self.metastore.close()
        await self.membership.close()


async def open_cluster(
    settings: ClusterSettings,
    clock: Clock,
    randomness: Randomness,
    *,
    cluster_id: bytes = b"",
    relays: RelayLinks | None = None,
) -> ClusterStores:
    """Join the cluster, and return etcd and the metadata store, which may not be reachable yet."""
    etcd, record = await join_etcd(settings, clock, randomness, cluster_id=cluster_id)
    keys = await follow_cluster_keys(etcd, settings, relays)
    metastore = open_metadata_store(etcd, settings, keys.chain, clock, randomness, relays)
    return ClusterStores(etcd, metastore, record, keys)


async def follow_cluster_keys(
    etcd: EtcdMetastore, settings: ClusterSettings, relays: RelayLinks | None = None
) -> KeyFollower:
    """Start following the cluster key. If that is interrupted, close `etcd`."""
    watched_etcd = with_relayed_watches(etcd, relays)
    follower = KeyFollower(watched_etcd, settings.cluster_key, settings.cluster_key_file)
    try:
        await follower.start()
    except BaseException:
        await etcd.close()
        raise
    return follower


async def load_key_chain(etcd: Metastore, settings: ClusterSettings) -> KeyChain:
    """Return the keys as they are used now, for a short command. Raises MetastoreUnavailable."""
    follower = KeyFollower(etcd, settings.cluster_key, settings.cluster_key_file)
    await follower.load()
    return follower.chain


def open_metadata_store(
    etcd: EtcdMetastore,
    settings: ClusterSettings,
    key_chain: KeyChain,
    clock: Clock,
    randomness: Randomness,
    relays: RelayLinks | None = None,
) -> EtcdOrPostgresMetastore:
    """Open the cluster's metadata store, in etcd or PostgreSQL. Close it before `etcd`."""
    watched_etcd = with_relayed_watches(etcd, relays)

    def dial(writer: NodeRecord) -> RpcClient:
        endpoint = node_endpoint(writer, key_chain, node_tls_context(settings))
        return RpcClient.dial(endpoint, name="records", randomness=randomness)

    def connect() -> ClusterMetastore:
        database: PooledDatabase | None = None
        if settings.database is not None and relays is None:
            database = open_database(settings.database)
        elif settings.database is not None and relays is not None:
            database = RelayedDatabase(relays.reads, open_database(settings.database, 1))
        store = ClusterPostgresMetastore(watched_etcd, database, dial, clock)
        return with_relayed_watches(store, relays, WatchSource.DATABASE)

    return EtcdOrPostgresMetastore(watched_etcd, connect, clock)


def with_relayed_watches(
    store: ClusterMetastore, relays: RelayLinks | None, source: WatchSource = WatchSource.ETCD
) -> ClusterMetastore:
    """Return the store, with its watches going through the gateway's relay if there is one."""
    if relays is None:
        return store
    return RelayedMetastore(store, relays.shared, source, private=(keys.PENDING_CHANGES,))


@asynccontextmanager
async def cluster_stores(
    settings: ClusterSettings, clock: Clock, randomness: Randomness
) -> AsyncIterator[tuple[EtcdMetastore, EtcdOrPostgresMetastore]]:
    """Yield etcd, once up, and the metadata store, without joining. Raises MetastoreDenied."""
    async with AsyncExitStack() as stack:
        etcd = await open_cluster_store(settings, clock, randomness)
        stack.push_async_callback(etcd.close)
        key_chain = await load_key_chain(etcd, settings)
        records = open_metadata_store(etcd, settings, key_chain, clock, randomness)
        stack.push_async_callback(records.close)
        yield etcd, records


async def join_etcd(
    settings: ClusterSettings, clock: Clock, randomness: Randomness, *, cluster_id: bytes = b""
) -> tuple[EtcdMetastore, ClusterRecord]:
    """Wait indefinitely for etcd, join the cluster, and return etcd and the cluster record.

    With `cluster_id`, wait for that cluster to exist: a node whose drives belong to a cluster must
    not create a new one. Raises OperationFailed if the cluster or its key differs, or if etcd
    denies access.
    """
    while True:
        try:
            async with AsyncExitStack() as undo:
                metastore = await open_cluster_store(settings, clock, randomness)
                undo.push_async_callback(metastore.close)
                if cluster_id:
                    await cluster_id_condition(metastore, cluster_id)
                record = await join_cluster(metastore, current_cluster_key(settings), randomness)
                undo.pop_all()
                return metastore, record
        except WrongCluster as error:
            raise OperationFailed(
                "a drive of this node belongs to another cluster, not the one in etcd: check "
                "--etcd and the node's drives"
            ) from error
        except (MembershipError, MetastoreDenied) as error:
            raise OperationFailed(str(error)) from error
        except MetastoreUnavailable as error:
            log.warning("etcd does not respond, retrying: %s", error)
        await asyncio.sleep(RETRY_SECONDS)


async def open_cluster_store(
    settings: ClusterSettings, clock: Clock, randomness: Randomness
) -> EtcdMetastore:
    """Wait for etcd and return the metadata store without joining. Raises MetastoreDenied."""
    last_error = ""
    while True:
        try:
            return await _open_etcd_detecting_checksums(settings, clock, randomness)
        except MetastoreDenied:
            raise
        except MetastoreUnavailable as error:
            if str(error) != last_error:
                last_error = str(error)
                log.warning("etcd does not respond, retrying: %s", error)
        await asyncio.sleep(RETRY_SECONDS)


async def _open_etcd_detecting_checksums(
    settings: ClusterSettings, clock: Clock, randomness: Randomness
) -> EtcdMetastore:
    """Open etcd. Records get checksums if the cluster is new or its cluster record has one."""
    metastore = await open_etcd(etcd_options(settings), clock=clock, randomness=randomness)
    try:
        if await metastore.get_many([CLUSTER]) == (None,):
            metastore.writes_checksums = True
    except BaseException:
        await metastore.close()
        raise
    return metastore
