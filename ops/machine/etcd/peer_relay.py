"""Connects etcd members that have all changed their addresses.

etcd dials its peers at the URLs in its member list, and changing that list takes a quorum. If two members have both
moved, neither finds the other. A relay then does for the local member what the member would do itself: it opens the
peer's message stream at the new address, and posts each Raft message to the local member unchanged. Raft stays in
charge, so no committed write is lost. Once the peer's URL is corrected, etcd's own stream replaces the relay's.
"""

import logging
import threading
from collections.abc import Iterator
from http.client import HTTPResponse
from typing import Final

import msgspec

from ops.machine.directory import MachineDirectory, MachineSettings
from ops.machine.etcd.peer_port import (
    PEER_ERRORS,
    connect,
    get,
    identify_machine,
    other_peer_addresses,
    parse_members,
)
from placement.rpc.handshake import format_address

_READ_TIMEOUT_SECONDS: Final = 10.0
"""Timeout of a relay's connections. etcd sends a heartbeat on an idle stream every two seconds."""
_RETRY_SECONDS: Final = 1.0
_LENGTH_SIZE_BYTES: Final = 8
_LINK_HEARTBEAT: Final = b"\x08\x08\x10\x00\x18\x00"
"""The start of a Raft heartbeat from member 0 to member 0, which only keeps the stream open."""
_log = logging.getLogger("ostraka.machine")


class _EtcdVersionResponse(msgspec.Struct, frozen=True):
    etcdserver: str


def start_relays(
    directory: MachineDirectory, settings: MachineSettings, stop: threading.Event
) -> None:
    """Start a thread per peer to relay its Raft messages. No stream opens after `stop` is set."""
    if directory.state().etcd is None:
        return
    for host, port in other_peer_addresses(directory, settings):
        relay = _Relay(directory, settings, host, port)
        threading.Thread(target=relay.run, args=(stop,), daemon=True).start()


class _Relay:
    """Carries the Raft messages of one peer to the local member."""

    def __init__(
        self, directory: MachineDirectory, settings: MachineSettings, host: str, port: int
    ) -> None:
        self._directory = directory
        self._settings = settings
        self._host = host
        self._port = port

    def run(self, stop: threading.Event) -> None:
        while not stop.wait(_RETRY_SECONDS):
            try:
                self._relay_if_needed()
            except PEER_ERRORS as error:
                # Either member may not have started yet. The agent reports a lasting lack of quorum.
                _log.debug("cannot relay etcd peer traffic from %s: %s", self._host, error)

    def _relay_if_needed(self) -> None:
        directory, own = self._directory, self._settings
        peer_name = identify_machine(directory, self._host, self._port)
        with (
            connect(
                directory, own.address, own.internal_port("etcd peers"), _READ_TIMEOUT_SECONDS
            ) as local,
            connect(directory, self._host, self._port, _READ_TIMEOUT_SECONDS) as remote,
        ):
            listing = get(local, "/members", {})
            members = parse_members(listing)
            receiver, sender = members.get(own.name), members.get(peer_name)
            if receiver is None or sender is None or receiver is sender:
                return
            if f"https://{format_address(self._host, self._port)}" in sender.peer_urls:
                return
            version = msgspec.json.decode(
                get(local, "/version", {}).read(), type=_EtcdVersionResponse
            )
            common = {
                "X-Etcd-Cluster-ID": listing.getheader("X-Etcd-Cluster-ID", ""),
                "X-Server-Version": version.etcdserver,
            }
            stream_headers = common | {
                "X-Server-From": f"{receiver.id:x}",
                "X-Raft-To": f"{sender.id:x}",
            }
            post_headers = common | {"X-Server-From": f"{sender.id:x}"}
            stream = get(remote, f"/raft/stream/message/{receiver.id:x}", stream_headers)
            for message in _read_messages(stream):
                local.request("POST", "/raft", message, post_headers)
                local.getresponse().read()  # Raft resends whatever the member rejects


def _read_messages(stream: HTTPResponse) -> Iterator[bytes]:
    while len(prefix := stream.read(_LENGTH_SIZE_BYTES)) == _LENGTH_SIZE_BYTES:
        size_bytes = int.from_bytes(prefix)
        message = stream.read(size_bytes)
        if len(message) < size_bytes:
            return
        if not message.startswith(_LINK_HEARTBEAT):
            yield message
