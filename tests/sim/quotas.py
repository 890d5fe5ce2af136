"""Simulated client calls on a bucket with a quota, and the checks that the quota holds.

A process never exceeds the quota by its own writes. It does not know what others wrote since the
keeper last published the usage, and its writes with an unknown outcome count only once the keeper
has seen them (`ops/decisions/0024-quotas.md`). So the usage is bounded by one quota per recently
running process, plus the writes with an unknown outcome. Without faults, the published usage is
exact.
"""

import asyncio
from typing import TYPE_CHECKING

from gateway.domain.quotas import ZERO_USAGE, Quota, UsageAmount
from gateway.metadata import keys
from gateway.metadata.limit_records import QuotaRecord, UsageRecord
from gateway.metadata.records import BucketRecord, ObjectRecord, decode, encode
from placement.ids import BucketId
from placement.metastore.interface import Put, Range, Txn, prefix_end
from tests.sim.client import Response
from tests.sim.model import InvariantViolation

if TYPE_CHECKING:
    from tests.sim.workload import Client
    from tests.sim.world import World

LIMITED = "kegs"
SIZE_BYTES_MAX, OBJECTS_MAX = 40_000, 8
KEYS = tuple(f"l{number}" for number in range(12))
SIZES = (0, 500, 3_000, 9_000)
REMEMBERED_SECONDS = 120.0
"""Older writes must have been counted, because keeper outages and watch delays are shorter."""
_UNCERTAIN_STATUSES = (0, 409, 503)


async def make_limited(client: Client) -> None:
    """Create the bucket that has a quota."""
    await client.send("PUT", f"/{LIMITED}")
    store = client.world.etcd.store
    bucket_id = await _bucket_id(client.world)
    quota = QuotaRecord(name=LIMITED, size_bytes_max=SIZE_BYTES_MAX, objects_max=OBJECTS_MAX)
    await store.txn(Txn((), (Put(keys.bucket_quota_key(bucket_id), encode(quota)),)))


async def put_limited(client: Client) -> None:
    """Write or copy a random object into the bucket that has a quota."""
    if client.random.random() < 0.2:
        await copy_limited(client, client.random.choice(KEYS))
    else:
        size = client.random.choice(SIZES)
        await put_sized(client, client.random.choice(KEYS), size)


async def put_sized(client: Client, key: str, size_bytes: int) -> Response:
    """Write `size_bytes` bytes to the bucket that has a quota, and check the usage bound."""
    body = client.random.randbytes(size_bytes)
    response = await client.send("PUT", f"/{LIMITED}/{key}", body)
    await _record_write(client.world, response, size_bytes)
    return response


async def copy_limited(client: Client, key: str) -> None:
    """Copy an object from the bucket without a quota. The copy counts with its full size."""
    source = f"/{client.bucket}/{client.key()}"
    headers = {"x-amz-copy-source": source}
    response = await client.send("PUT", f"/{LIMITED}/{key}", headers=headers)
    if response.status != 404:
        await _record_write(client.world, response, max(client.sizes))


async def end_limited(client: Client) -> None:
    """Delete a random object from the bucket that has a quota."""
    response = await client.send("DELETE", f"/{LIMITED}/{client.random.choice(KEYS)}")
    if response.status not in (204, *_UNCERTAIN_STATUSES):
        raise InvariantViolation(
            f"a delete in the bucket with a quota returned {response.status} {response.code}"
        )


async def _record_write(world: World, response: Response, size_bytes: int) -> None:
    if response.status in _UNCERTAIN_STATUSES:
        world.uncertain_quota_writes.append((world.loop.time(), size_bytes))
    elif response.status != 200 and response.code != "QuotaExceeded":
        raise InvariantViolation(
            f"a write under a quota returned {response.status} {response.code}"
        )
    await check_quota(world)


async def check_quota(world: World, processes: int | None = None) -> None:
    """Check that the usage is at most one quota per process, plus writes with an unknown outcome.

    `processes` defaults to the number of gateways that ran recently.
    """
    since = world.loop.time() - REMEMBERED_SECONDS
    begun = sum(at > since for at in world.gateway_starts)
    processes = processes or len(world.gateways) + begun
    uncertain_sizes = [size for at, size in world.uncertain_quota_writes if at > since]
    held = await held_by_limited(world)
    most = UsageAmount(
        processes * SIZE_BYTES_MAX + sum(uncertain_sizes),
        processes * OBJECTS_MAX + len(uncertain_sizes),
    )
    if held.size_bytes > most.size_bytes or held.objects > most.objects:
        quota = Quota(SIZE_BYTES_MAX, OBJECTS_MAX)
        raise InvariantViolation(f"{held} under {quota}: {processes} processes account for {most}")


async def held_by_limited(world: World) -> UsageAmount:
    """Return the bucket's real usage, computed from its object records."""
    objects = keys.current_objects_prefix(await _bucket_id(world))
    found = await world.etcd.store.range(Range(objects, prefix_end(objects)))
    held = ZERO_USAGE
    for kv in found.kvs:
        held = held.plus(UsageAmount(decode(ObjectRecord, kv.value).size_bytes, 1))
    return held


async def usage_mismatch(world: World) -> str | None:
    """Describe how the published usage differs from the real usage, or return None if they
    match.
    """
    (found,) = await world.etcd.store.get_many([keys.usage(await _bucket_id(world))])
    published = ZERO_USAGE if found is None else decode(UsageRecord, found.value).amount
    held = await held_by_limited(world)
    return (
        None
        if published == held
        else f"the published usage is {published}, but the real usage is {held}"
    )


async def check_limits(world: World, client: Client) -> None:
    """Check that, without faults, every gateway accepts exactly the writes that fit the quota."""
    await _wait_until_counted(world)
    held, everywhere = await held_by_limited(world), client.uses_gateway
    for gateway in list(world.gateways):
        client.uses_gateway = {gateway.process.name}.__contains__
        too_much = SIZE_BYTES_MAX - min(held.size_bytes, SIZE_BYTES_MAX) + 1
        await _require_status(await put_sized(client, "more", too_much), 403)
    client.uses_gateway = everywhere
    for key in await _existing_keys(world):
        await client.send("DELETE", f"/{LIMITED}/{key}")
    await _wait_until_counted(world)
    for gateway in list(world.gateways):
        client.uses_gateway = {gateway.process.name}.__contains__
        await _require_status(await put_sized(client, "all", SIZE_BYTES_MAX), 200)
        await _wait_until_counted(world)
        await _require_status(await put_sized(client, "more", 1), 403)
    client.uses_gateway = everywhere


async def _wait_until_counted(world: World) -> None:
    """Wait until the published usage is correct and has reached every gateway."""
    await world.wait_until("the quota's usage is counted", lambda: usage_mismatch(world), 60.0)
    await asyncio.sleep(1.0)


async def _existing_keys(world: World) -> list[str]:
    objects = keys.current_objects_prefix(await _bucket_id(world))
    found = await world.etcd.store.range(Range(objects, prefix_end(objects), keys_only=True))
    return [kv.key[len(objects) : -len(keys.KEY_TERMINATOR)].decode() for kv in found.kvs]


async def _require_status(response: Response, status: int) -> None:
    if response.status != status:
        raise InvariantViolation(
            f"a write under a quota returned {response.status} {response.code} without faults; "
            f"expected {status}"
        )


async def _bucket_id(world: World) -> BucketId:
    (found,) = await world.etcd.store.get_many([keys.bucket(LIMITED)])
    if found is None:
        raise InvariantViolation("the bucket with a quota does not exist")
    return BucketId(decode(BucketRecord, found.value).bucket_id)
