"""Simulated client calls that delete and recreate a bucket, and calls on a versioned bucket."""

import asyncio
import itertools
import re
from dataclasses import dataclass
from typing import TYPE_CHECKING

from tests.sim.client import NO_RESPONSE, etag_of
from tests.sim.model import FOREVER, InvariantViolation

if TYPE_CHECKING:
    from tests.sim.workload import Client
    from tests.sim.world import World

VERSIONED = "urns"
MAKE_SECONDS = 120.0


async def remake_bucket(client: Client) -> None:
    """Empty, delete and recreate the bucket, then read it through another gateway.

    A successful DeleteBucket is recorded as a read that found every key absent.
    """
    world = client.world
    if world.remaking:
        return
    world.remaking = True
    anywhere = client.uses_gateway
    names = {one.process.name for one in world.gateways if anywhere(one.process.name)}
    here = client.random.choice(sorted(names))
    client.uses_gateway = {here}.__contains__
    try:
        for _ in range(3):
            await client.delete_keys(world.keys)
            reads = [client.begin_operation(key, "read") for key in world.keys]
            response = await client.send("DELETE", f"/{client.bucket}")
            if response.status == 204:
                for read in reads:
                    read.value, read.returned_at, read.label = (
                        None,
                        world.loop.time(),
                        "bucket deleted",
                    )
                break
            for read in reads:
                world.history.operations.remove(read)
            if response.status == 404:
                break
        if client.random.random() < 0.5:  # let other gateways see that it is absent
            await asyncio.sleep(client.random.uniform(0.0, 0.5))
        await make_bucket(client)
        await client.put()
        if names - {here}:
            client.uses_gateway = (names - {here}).__contains__
            if client.random.random() < 0.5:
                await client.list()
            else:
                await client.get()
    finally:
        client.uses_gateway = anywhere
        world.remade_at.append(world.loop.time())
        world.remaking = False


async def make_bucket(client: Client) -> None:
    """Create the bucket, retrying while the gateway is dead or paused."""
    end = client.world.loop.time() + MAKE_SECONDS
    response = NO_RESPONSE
    while client.world.loop.time() < end:
        response = await client.send("PUT", f"/{client.bucket}")
        if response.status in (200, 409):
            return
        await asyncio.sleep(client.random.uniform(0.1, 2.0))
    raise InvariantViolation(
        f"the bucket could not be recreated: {response.status} {response.code}"
    )


async def make_versioned(client: Client) -> None:
    """Create the bucket that has versioning enabled."""
    await client.send("PUT", f"/{VERSIONED}")
    body = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"
    response = await client.send("PUT", f"/{VERSIONED}?versioning", body, client.digest_of(body))
    if response.status != 200:
        raise InvariantViolation(
            f"versioning could not be enabled: {response.status} {response.body!r}"
        )


@dataclass(eq=False)
class Version:
    """An object version that a client wrote. `version_id` is set when the response arrives."""

    key: str
    etag: str
    called_at: float
    returned_at: float = FOREVER
    version_id: str = ""


async def put_version(client: Client) -> None:
    """Write a new version of a random key."""
    body = client.body()
    key = client.key()
    version = Version(key, etag_of(body), client.world.loop.time())
    client.world.bodies[version.etag] = body
    response = await client.send("PUT", f"/{VERSIONED}/{key}", body)
    if response.status == 200:
        version.returned_at = client.world.loop.time()
        version.version_id = response.headers["x-amz-version-id"]
        client.world.versions.append(version)


async def get_version(client: Client) -> None:
    """Read a random acknowledged version, or check the order of its key's versions."""
    if not client.world.versions:
        return
    version = client.random.choice(client.world.versions)
    if client.random.random() < 0.4:
        await check_versions(client, version.key)
        return
    path = f"/{VERSIONED}/{version.key}?versionId={version.version_id}"
    response = await client.send("GET", path)
    if response.status == 404 or (
        response.status == 200 and response.body != client.world.bodies[version.etag]
    ):
        raise InvariantViolation(
            f"version {version.version_id} of {version.key}: {response.status}"
        )


async def check_versions(client: Client, key: str) -> None:
    """Check that all acknowledged versions of `key` are listed, and sequential writes in order."""
    known = [version for version in client.world.versions if version.key == key]
    response = await client.send("GET", f"/{VERSIONED}?versions&prefix={key}&max-keys=1000")
    if response.status != 200:
        return
    pattern = rb"<Version>.*?<Key>([^<]*)</Key>.*?<VersionId>([^<]*)</VersionId>"
    listed = re.findall(pattern, response.body, re.DOTALL)
    positions = {
        version_id.decode(): position
        for position, (name, version_id) in enumerate(listed)
        if name == key.encode()
    }
    for version in known:
        if version.version_id not in positions:
            raise InvariantViolation(f"version {version.version_id} of {key} is not listed")
    known.sort(key=lambda version: version.called_at)
    for older, newer in itertools.pairwise(known):
        if (
            older.returned_at < newer.called_at
            and positions[older.version_id] < positions[newer.version_id]
        ):
            raise InvariantViolation(
                f"{key}: version {newer.version_id} is listed as older than its predecessor"
            )


async def check_all_versions(world: World, client: Client) -> None:
    for key in world.keys:
        await check_versions(client, key)
