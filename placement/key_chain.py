"""The cluster key together with its predecessors, and the rule for which of them authenticate.

A store's first key is 32 raw bytes. After a rotation, the key file is one line of text with all
keys from oldest to newest and a checksum, so the newest file also opens every older backup. A value
named `cluster_key` is the content of such a file, in either form (decision 0105).
"""

import base64
import hashlib
from collections.abc import Callable, Mapping, Sequence
from typing import Final

import msgspec

KEY_SIZE_BYTES: Final = 32
CHAIN_PREFIX: Final = b"ostraka-cluster-keys-1:"


def encode_keys(keys: Sequence[bytes]) -> bytes:
    """Return the content of the key file for these keys, of which the oldest comes first."""
    if len(keys) == 1:
        return keys[0]
    joined = b"".join(keys)
    return CHAIN_PREFIX + base64.b64encode(joined + hashlib.sha256(joined).digest()) + b"\n"


def decode_keys(cluster_key: bytes) -> tuple[bytes, ...]:
    """Return the keys in a key file, oldest first. Raise ValueError if it is damaged."""
    if len(cluster_key) == KEY_SIZE_BYTES:
        return (cluster_key,)
    if not cluster_key.startswith(CHAIN_PREFIX):
        raise ValueError(
            f"a cluster key must be {KEY_SIZE_BYTES} bytes long, not {len(cluster_key)}"
        )
    data = base64.b64decode(cluster_key.removeprefix(CHAIN_PREFIX))
    starts = range(0, len(data) - KEY_SIZE_BYTES, KEY_SIZE_BYTES)
    keys = tuple(data[start : start + KEY_SIZE_BYTES] for start in starts)
    if not keys or encode_keys(keys) != cluster_key:
        raise ValueError("the cluster key does not match its checksum")
    return keys


def is_intact_key(cluster_key: bytes) -> bool:
    return includes_key(cluster_key, cluster_key)


def includes_key(cluster_key: bytes, other: bytes) -> bool:
    """Return whether both are intact, and `cluster_key` is `other` or one of its successors."""
    try:
        earlier = decode_keys(other)
        return decode_keys(cluster_key)[: len(earlier)] == earlier
    except ValueError:
        return False


def key_id(cluster_key: bytes) -> str:
    """Return a hash that identifies a key and all its predecessors without revealing them."""
    return hashlib.sha256(b"ostraka cluster key id" + cluster_key).hexdigest()[:32]


class KeyUse(msgspec.Struct, frozen=True, array_like=True):
    """The keys that a store uses. The two IDs differ while a new key is being distributed."""

    active_id: str
    newest_id: str
    retired_ms: dict[str, int] = {}
    """When each earlier key was replaced, by ID. It omits keys whose sessions were revoked."""


class KeyChain:
    """One process's cluster keys, which change when the store rotates them.

    Without a `KeyUse`, only the newest key authenticates. Lost or restored metadata therefore never
    brings an earlier key back into use.
    """

    def __init__(self, cluster_key: bytes) -> None:
        """Raise ValueError if `cluster_key` is damaged."""
        self.listeners: set[Callable[[], None]] = set()
        """Functions to call when `accepted` has changed."""
        self.accepted: tuple[bytes, ...] = ()
        """The keys that authenticate, of which the first encrypts. Empty if this process lacks it."""
        self.update(cluster_key, None)

    def __repr__(self) -> str:
        return "KeyChain(…)"

    def update(self, cluster_key: bytes, use: KeyUse | None) -> None:
        self.keys = keys = decode_keys(cluster_key)
        self.cluster_key, self.newest_id = cluster_key, key_id(cluster_key)
        by_id = {key_id(encode_keys(keys[:count])): key for count, key in enumerate(keys, 1)}
        if use is None or (use.newest_id in by_id and use.newest_id != self.newest_id):
            use = KeyUse(self.newest_id, self.newest_id)
        self.use = use
        self.awaits_key = use.newest_id not in by_id
        self.retired_ms: Mapping[bytes, int] = {
            by_id[name]: when for name, when in use.retired_ms.items() if name in by_id
        }
        wanted = dict.fromkeys((use.active_id, use.newest_id))
        accepted = tuple(by_id[name] for name in wanted if name in by_id)
        if accepted != self.accepted:
            self.accepted = accepted
            for listener in tuple(self.listeners):
                listener()


def as_key_chain(key: bytes | KeyChain) -> KeyChain:
    """Return a chain as it is, or else one that never changes. Raises ValueError."""
    return key if isinstance(key, KeyChain) else KeyChain(key)
