"""Which cluster keys authenticate, and what that does to open connections."""

import asyncio
import os
import threading

import pytest

from ops.store.key_file import read_cluster_key, reread_cluster_key
from placement.errors import PeerUnavailable
from placement.key_chain import KeyChain, KeyUse, decode_keys, encode_keys, is_intact_key, key_id
from placement.rpc.client import RpcClient
from placement.rpc.handshake import ClusterKey, TcpEndpoint
from placement.rpc.server import RpcServer

A, B, C = (bytes([number]) * 32 for number in range(3))
AB, ABC = encode_keys((A, B)), encode_keys((A, B, C))
DISTRIBUTING, SWITCHED = KeyUse(key_id(A), key_id(AB)), KeyUse(key_id(AB), key_id(AB))


@pytest.mark.parametrize(
    ("file", "use", "accepted"),
    [
        (A, DISTRIBUTING, (A,)),
        (AB, DISTRIBUTING, (A, B)),
        (AB, SWITCHED, (B,)),
        (A, SWITCHED, ()),
        (AB, None, (B,)),
        (ABC, DISTRIBUTING, (C,)),
    ],
    ids=["waiting", "both", "switched", "left behind", "record lost", "record rolled back"],
)
def test_accepted_keys(file, use, accepted):
    chain = KeyChain(file)
    chain.update(file, use)
    assert chain.accepted == accepted


def test_every_flipped_bit_of_an_exported_key_is_detected():
    assert decode_keys(ABC) == (A, B, C)
    for bit in range(8 * len(ABC)):
        assert not is_intact_key((int.from_bytes(ABC) ^ 1 << bit).to_bytes(len(ABC)))


@pytest.mark.parametrize("encoding", ["ascii", "utf-8-sig", "utf-16"])
def test_exported_key_survives_an_editor(tmp_path, encoding):
    text = AB.decode().strip()
    (tmp_path / "key").write_bytes(f"{text[:64]}\r\n{text[64:]}".encode(encoding))
    assert read_cluster_key(tmp_path / "key") == AB


async def test_switch_closes_only_the_connections_without_the_new_key():
    own, member, thief = KeyChain(A), KeyChain(A), KeyChain(A)
    server = RpcServer({1: lambda request: request.reply()}, name="node")
    port = await server.listen_tcp("127.0.0.1", 0, ClusterKey(own))
    kept, cut = [
        await RpcClient.connect(TcpEndpoint("127.0.0.1", port, ClusterKey(chain)), name=name)
        for name, chain in (("member", member), ("thief", thief))
    ]
    try:
        member.update(AB, DISTRIBUTING)
        await asyncio.gather(kept.call(1, b""), cut.call(1, b""))
        own.update(AB, DISTRIBUTING)
        by_name = {one.peer_name: one for one in server.connections}
        assert [name for name, one in by_name.items() if one.protocol.peer_lacks_key] == ["thief"]
        own.update(AB, SWITCHED)
        with pytest.raises(PeerUnavailable):
            await cut.call(1, b"")
        await kept.call(1, b"")
        assert by_name["member"] in server.connections
    finally:
        for one in (kept, cut, server):
            await one.close()
    assert not member.listeners


def test_key_from_a_pipe_is_read_only_once(tmp_path):
    os.mkfifo(pipe := tmp_path / "key")
    threading.Thread(target=pipe.write_bytes, args=(A,), daemon=True).start()
    assert read_cluster_key(pipe) == A
    assert reread_cluster_key(str(pipe), A) == A
