"""Appends together with copies, checksums and storage classes."""

import base64
import hashlib
import zlib
from pathlib import Path

import pytest
from msgspec.structs import replace

from gateway.domain.multipart import PART_NUMBER_MAX
from gateway.metadata.errors import NoSuchKey
from gateway.operations.objects.object_writes import OBJECT_SIZE_BYTES_MAX
from gateway.s3.errors import ErrorCode
from ops.store.map_store import MapStore
from tests.support.doubles.metadata_doubles import OWNER
from tests.support.doubles.multipart_service import refused, service, text_of

__all__ = ["service"]


@pytest.fixture(autouse=True)
async def _allow_appends(service):
    await MapStore(service.rig.memory).raise_stored_format(6)
    await service.topology.refresh()


async def append(service, body, **headers):
    record = await service.record()
    offset = str(record.size_bytes if record else 0)
    response = await service.call(
        "PutObject", "PUT", "key", body, x_amz_write_offset_bytes=offset, **headers
    )
    return dict(response.headers)["ETag"]


async def test_a_growing_log_is_copied_as_it_was_but_not_onto_itself(service, monkeypatch):
    await append(service, b"one ")
    etag = await append(service, b"two ")
    monkeypatch.setattr(service.store, "require_shards", lambda _: append(service, b"more "))
    source = {"x_amz_copy_source": "/bucket/key", "x_amz_metadata_directive": "REPLACE"}

    done = await service.call(
        "CopyObject", "PUT", "copy", **source, x_amz_copy_source_if_match=etag
    )
    assert await service.body("copy") == b"one two "
    assert hashlib.md5(b"one two ").hexdigest() in text_of(done, "ETag")
    error = await refused(service.call("CopyObject", "PUT", "key", **source))
    assert error.code is ErrorCode.OPERATION_ABORTED
    assert await service.body() == b"one two " + b"more " * 6


async def test_a_slow_copy_that_starts_over_keeps_the_version_id_that_it_has_sent(
    service, monkeypatch
):
    monkeypatch.setattr("gateway.operations.keepalive_responses.KEEPALIVE_SECONDS", 0)
    await service.rig.metadata.change_bucket(
        "bucket", OWNER, lambda old: replace(old, versioning="Enabled")
    )
    for line in (b"one ", b"two "):
        await append(service, line)
    monkeypatch.setattr(service.store, "require_shards", lambda _: append(service, b"more "))
    response = await service.call("CopyObject", "PUT", "copy", x_amz_copy_source="/bucket/key")
    assert b"CopyObjectResult" in [group async for group in response.body.chunks()][-1][0]


async def test_a_client_with_another_default_crc_can_append(service):
    await append(
        service,
        b"123456789",
        x_amz_checksum_crc32=base64.b64encode(bytes.fromhex("cbf43926")).decode(),
    )
    crc32c = base64.b64encode(bytes.fromhex("e3069283")).decode()
    await append(service, b"123456789", x_amz_checksum_crc32c=crc32c)
    assert (await service.record()).checksum.value == zlib.crc32(b"123456789" * 2).to_bytes(4)
    error = await refused(append(service, b"other", x_amz_checksum_crc32c=crc32c))
    assert error.code is ErrorCode.BAD_DIGEST


async def test_an_append_cannot_ask_for_the_standard_class_either(service):
    await append(service, b"one", x_amz_storage_class="STANDARD_IA")
    await append(service, b"two")
    assert (
        "storage class"
        in (await refused(append(service, b"x", x_amz_storage_class="STANDARD"))).message
    )


async def test_a_rename_takes_the_name_of_the_bucket_for_a_folder(service):
    """Otherwise, repeating the rename of `bucket/key` would overwrite its result with `key`."""
    await append(service, b"other")
    rename = service.call(
        "RenameObject", "PUT", "new?renameObject", x_amz_rename_source="bucket/key"
    )
    with pytest.raises(NoSuchKey):
        await rename


@pytest.mark.parametrize("page", ["README.md", "ops/docs/s3-compatibility.md"])
def test_the_documented_maximum_size_is_the_one_that_the_limits_give(page):
    text = (Path(__file__).parents[5] / page).read_text()
    assert f" {PART_NUMBER_MAX * OBJECT_SIZE_BYTES_MAX / 2**40:.1f} TiB" in text
