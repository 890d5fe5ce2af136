"""Mutual authentication of RPC peers with the cluster key, and parsing of their addresses.

Over TCP, each hello carries a fresh nonce. Each side then proves that it has the cluster key by
sending an HMAC of its role and both hellos, which is compared in constant time. Nonces and roles
make replayed and reflected proofs invalid. No other frame is accepted until then. Later frames are
neither encrypted nor authenticated, so use TLS on untrusted networks.

During a rotation, a proof holds one HMAC for each accepted key, and one key in common is enough. A
side whose keys change sends a new proof, so that the connection outlives the old key.
"""

import hashlib
import hmac
import ssl
from dataclasses import dataclass, field, replace
from enum import Enum
from functools import partial, reduce

from placement.buffer import Buffer
from placement.errors import ProtocolError
from placement.key_chain import KeyChain, as_key_chain
from placement.rpc.frames import (
    AUTHENTICATION_FEATURE,
    HANDSHAKE_FRAME_SIZE_BYTES_MAX,
    NONCE_SIZE_BYTES,
    Hello,
    decode_hello,
    encode_hello,
)
from placement.runtime.clock import Randomness, SystemRandomness

_MAC_SIZE_BYTES = 32
_NODE_PREFIX = "node "
_KEY_DERIVATION_LABEL = b"ostraka wire 1"
_PLAIN_KEY_DERIVATION_LABEL = b"ostraka plain transfers 1"


class Role(Enum):
    """The end of the connection that a handshake proof comes from."""

    DIALS = b"dials\x00"
    LISTENS = b"listens\x00"


class ClusterKey:
    """The RPC authentication key, derived from the secret that all processes of a cluster share."""

    __slots__ = ("_labels", "chain")

    def __init__(
        self, secret: bytes | KeyChain, labels: tuple[bytes, ...] = (_KEY_DERIVATION_LABEL,)
    ) -> None:
        """Raise ValueError unless `secret` is an intact cluster key."""
        self.chain = as_key_chain(secret)
        self._labels = labels

    def __repr__(self) -> str:
        return "ClusterKey(…)"

    def for_plain_transfers(self) -> ClusterKey:
        """Return the key for the unencrypted connections of a port that otherwise requires TLS.

        With the same key, someone on the network path could relay such a connection's handshake
        into a TLS connection of their own, on which every request is allowed.
        """
        return ClusterKey(self.chain, (*self._labels, _PLAIN_KEY_DERIVATION_LABEL))

    def proof(self, role: Role, dialer_hello: bytes, listener_hello: bytes) -> bytes:
        """Return the HMACs that the side with this role sends to authenticate itself."""
        hellos = (len(one).to_bytes(4, "little") + one for one in (dialer_hello, listener_hello))
        # The labels derive a separate key, because the same secret also encrypts data at rest.
        messages = (*self._labels, role.value + b"".join(hellos))
        mac = partial(hmac.digest, digest=hashlib.sha256)
        return b"".join(reduce(mac, messages, key) for key in self.chain.accepted)


class Handshake:
    """One side of a connection's handshake.

    Without a key, no authentication takes place. That is used for Unix sockets, where file
    permissions control access.
    """

    def __init__(
        self,
        name: str,
        role: Role = Role.DIALS,
        key: ClusterKey | None = None,
        randomness: Randomness | None = None,
    ) -> None:
        self._role = role
        self._key = key
        nonce = b""
        if key is not None:
            nonce = (randomness or SystemRandomness()).token(NONCE_SIZE_BYTES)
        self.hello: tuple[bytes, bytes] = encode_hello(
            name, AUTHENTICATION_FEATURE if key is not None else 0, nonce
        )
        self._peer: Hello | None = None
        self._peer_bytes = b""
        self._peer_proof = b""
        self.chain = None if key is None else key.chain
        self.peer_lacks_key = False
        """Whether the peer has yet to prove the newest key that this side accepts."""

    def receive_hello(self, header: Buffer, payload: Buffer) -> tuple[Hello, bytes | None]:
        """Process the peer's hello, and return it with the proof to send.

        The proof is None if the handshake is already complete. Raise ProtocolError for a bad hello.
        """
        if self._peer is not None:
            raise ProtocolError("the peer sent a second hello")
        peer = decode_hello(header, payload)
        if self._key is None:
            if peer.features & AUTHENTICATION_FEATURE:
                raise ProtocolError("the peer requires a cluster key, but this process has none")
            return peer, None
        if not peer.features & AUTHENTICATION_FEATURE or len(peer.nonce) != NONCE_SIZE_BYTES:
            raise ProtocolError("the peer does not authenticate itself")
        self._peer = peer
        self._peer_bytes = bytes(header) + bytes(payload)
        return peer, self.own_proof()

    def own_proof(self) -> bytes:
        assert self._key is not None
        return self._key.proof(self._role, *self._dialer_and_listener_hellos())

    def verify_proof(self, proof: Buffer) -> Hello:
        """Verify the peer's proof and return its hello, or raise ProtocolError."""
        self._peer_proof = bytes(proof[:HANDSHAKE_FRAME_SIZE_BYTES_MAX])
        return self.verify_peer()

    def verify_peer(self) -> Hello:
        """Raise ProtocolError unless the peer's last proof includes a key that is still accepted."""
        if self._key is None or self._peer is None:
            raise ProtocolError("the peer's first frame is not a hello")
        other = Role.LISTENS if self._role is Role.DIALS else Role.DIALS
        proven = [
            any(hmac.compare_digest(expected, sent) for sent in _split_proof(self._peer_proof))
            for expected in _split_proof(
                self._key.proof(other, *self._dialer_and_listener_hellos())
            )
        ]
        if not any(proven):
            raise ProtocolError("the peer has a different cluster key")
        self.peer_lacks_key = not proven[-1]
        return self._peer

    def _dialer_and_listener_hellos(self) -> tuple[bytes, bytes]:
        own = b"".join(self.hello)
        if self._role is Role.DIALS:
            return own, self._peer_bytes
        return self._peer_bytes, own


def _split_proof(proof: bytes) -> list[bytes]:
    return [proof[at : at + _MAC_SIZE_BYTES] for at in range(0, len(proof), _MAC_SIZE_BYTES)]


@dataclass(frozen=True, slots=True)
class TcpEndpoint:
    """A peer's TCP address, with the cluster key and TLS context needed to connect to it."""

    host: str
    port: int
    key: ClusterKey = field(repr=False)
    tls: ssl.SSLContext | None = field(default=None, repr=False)
    local_socket: str = ""
    """A Unix socket that is tried first, because the peer may be on this machine."""
    ip: str = ""
    """The address to connect to instead of resolving `host`, which the certificate must match."""
    node: str = ""
    """The storage node that is expected there. Another one may have taken over its address."""

    def without_tls(self) -> TcpEndpoint:
        """Return the endpoint for unencrypted shard transfers, which the peer must allow."""
        return replace(self, tls=None, key=self.key.for_plain_transfers())

    def __str__(self) -> str:
        return format_address(self.host, self.port)


def node_server_name(node: str) -> str:
    """Return the name in a storage node's hello. Earlier releases send only "node"."""
    return f"{_NODE_PREFIX}{node}".encode()[:255].decode(errors="replace")


def require_expected_node(hello: Hello, node: str) -> None:
    """Raise ProtocolError if the hello comes from a storage node other than `node`."""
    if node and hello.name.startswith(_NODE_PREFIX) and hello.name != node_server_name(node):
        raise ProtocolError(f"{hello.name} responds there instead of node {node}")


def format_address(host: str, port: int) -> str:
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def parse_address(text: str) -> tuple[str, int]:
    """Parse HOST:PORT, or raise ValueError."""
    host, colon, port = text.rpartition(":")
    if host.startswith("[") and host.endswith("]"):
        host = host[1:-1]
    elif ":" in host:
        host = ""
    if not host or not colon or not (port.isascii() and port.isdigit()) or int(port) > 65535:
        raise ValueError(f"an address must have the form HOST:PORT, not {text!r}")
    return host, int(port)
