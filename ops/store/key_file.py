"""Reads the file with the cluster key."""

import os
from contextlib import suppress
from pathlib import Path

from ops.config.environment import CLUSTER_KEY_FILE, ROTATED_SECRETS
from placement.key_chain import (
    CHAIN_PREFIX,
    KEY_SIZE_BYTES,
    decode_keys,
    includes_key,
    is_intact_key,
)
from placement.runtime.paths import path_exists
from placement.runtime.user_files import (
    UserFileError,
    parse_key_file,
    read_binary_file,
)
from placement.runtime.user_text import TextError, decode_text


def read_cluster_key(path: Path) -> bytes:
    """Return the cluster key in a file, even if an editor has saved it. Raises UserFileError.

    For the key file of a pod, return its successor if the chart has mounted one.
    """
    key, rotated = _read_key(path), os.environ.get(ROTATED_SECRETS)
    if rotated and str(path) == os.environ.get(CLUSTER_KEY_FILE):
        file = Path(rotated, "cluster.key")
        if path_exists(file) and includes_key(successor := _read_key(file), key):
            return successor
    return key


def _read_key(path: Path) -> bytes:
    data, line = read_binary_file(path), b""
    with suppress(TextError):  # a store's first key is binary
        line = "".join(decode_text(data).split()).encode() + b"\n"
    if not line.startswith(CHAIN_PREFIX):
        return parse_key_file(path, data, KEY_SIZE_BYTES)
    if not is_intact_key(line):
        raise UserFileError(path, "the key is incomplete or damaged. Copy the whole line again")
    return line


def reread_cluster_key(file: str, known: bytes) -> bytes:
    """Return the key in `file` if a rotation has put it there since `known` was read, or else `known`.

    A process keeps working with the known key if its file is lost, damaged or rolled back.
    """
    with suppress(UserFileError):
        # A pipe can be read only once, and opening it again could block.
        found = read_cluster_key(Path(file)) if os.path.isfile(file) else known
        # An abandoned rotation may have left a key in `known` that its successor does not include.
        if includes_key(found, decode_keys(known)[0]) and not includes_key(known, found):
            return found
    return known
