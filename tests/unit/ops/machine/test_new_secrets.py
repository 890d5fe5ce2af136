"""A machine installs only the keys of a recorded rotation, and survives a crash while it does."""

import os
from typing import Any

import pytest

from ops.machine import certificates, tls_files
from ops.machine.directory import MachineDirectory, MachineSettings
from ops.machine.file_repair import repair_files
from ops.machine.joining import JoinDeferred, JoinRequest
from ops.machine.new_secrets import install_secret
from ops.machine.set_up import create_cluster, new_token
from ops.machine.tokens import TokenRejected, list_tokens
from ops.store.directory import write_durably
from placement.key_chain import KeyUse, encode_keys, key_id
from placement.membership.records import encode
from placement.membership.rotation import (
    CA_ROTATION,
    KEY_ROTATION,
    CaPhase,
    CaRotation,
    KeyPhase,
    KeyRotation,
)
from placement.metastore.interface import Put, Txn
from placement.runtime.clock import SystemClock
from tests.support.doubles.memory_metastore import MemoryMetastore

SETTINGS = MachineSettings(name="m1", address="127.0.0.1", drives=[])


@pytest.fixture
def directory(tmp_path):
    directory = MachineDirectory(tmp_path)
    directory.create()
    create_cluster(directory, SETTINGS, None)
    repair_files(directory, pytest.fail)
    return directory


async def etcd_with_rotations(cluster_key, ca_key) -> Any:
    etcd, wanted = MemoryMetastore(SystemClock()), key_id(cluster_key)
    key = KeyRotation(use=KeyUse(wanted, wanted), phase=KeyPhase.RESEAL, started_ms=0)
    ca = CaRotation(
        certificate=certificates.new_ca(ca_key),
        sealed_key=b"",
        key_id="",
        phase=CaPhase.REISSUE,
    )
    await etcd.txn(Txn((), (Put(KEY_ROTATION, encode(key)), Put(CA_ROTATION, encode(ca)))))
    return etcd


async def test_only_the_recorded_keys_are_installed(directory):
    old = directory.cluster_key.read_bytes()
    new, other = (encode_keys((old, os.urandom(32))) for _ in range(2))
    etcd = await etcd_with_rotations(new, certificates.new_key())
    new_token(directory, SETTINGS)
    for request in (
        JoinRequest(new_cluster_key=other),
        JoinRequest(new_authority_key=certificates.new_key()),
        JoinRequest(new_authority_key=b"junk"),
    ):
        with pytest.raises(TokenRejected):
            await install_secret(directory, etcd, request)
    assert (directory.cluster_key.read_bytes(), len(list_tokens(directory.invitations, 0))) == (
        old,
        1,
    )
    await install_secret(directory, etcd, JoinRequest(new_cluster_key=new))
    assert (directory.cluster_key.read_bytes(), list_tokens(directory.invitations, 0)) == (new, [])


@pytest.mark.parametrize("fatal", ["ca.crt", "ca.key", "tls.key", "tls.crt"])
async def test_crash_between_two_files_leaves_a_matching_set(directory, monkeypatch, fatal):
    def write(path, content):
        if path.name == fatal:
            raise OSError("crash")
        write_durably(path, content)

    ca_key = certificates.new_key()
    etcd = await etcd_with_rotations(b"", ca_key)
    with monkeypatch.context() as patch:
        patch.setattr(tls_files, "write_durably", write)
        with pytest.raises(JoinDeferred, match="crash"):
            await install_secret(directory, etcd, JoinRequest(new_authority_key=ca_key))
    repair_files(directory, pytest.fail)
    assert directory.ca_key.read_bytes() == ca_key
