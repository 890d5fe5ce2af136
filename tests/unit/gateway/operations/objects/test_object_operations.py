"""Object operations over in-memory metadata and nodes."""

import asyncio
import base64
import hashlib
from typing import Any

import pytest
from lxml import etree

from gateway.blobs.content.manifest import encode_parts
from gateway.blobs.errors import BlobDamaged
from gateway.metadata import keys
from gateway.metadata.errors import NoSuchBucket, NoSuchKey, PreconditionFailed
from gateway.metadata.records import (
    Checksum,
    CurrentMapEpochRecord,
    ObjectRecord,
    PartRef,
    decode,
    encode,
)
from gateway.operations.objects import copy_object
from gateway.s3.errors import ErrorCode, S3Error
from placement.ids import GroupId
from placement.metastore.interface import DeleteRange, Put, Txn
from storage_node.formats.shard import decode_envelope
from storage_node.interface import ShardOutcome
from tests.support.doubles.metadata_doubles import OWNER
from tests.support.doubles.multipart_service import STRIPE
from tests.support.doubles.object_service import Service, bytes_of, headers_of, service

__all__ = ["service"]


@pytest.mark.parametrize("size", [0, 5, 20_000, 5 * STRIPE + 1])
async def test_put_get_and_head_return_the_same_metadata(size: int, service: Service) -> None:
    data = bytes(range(256)) * (size // 256 + 1)
    data = data[:size]
    etag = f'"{hashlib.md5(data).hexdigest()}"'
    put = await service.put(
        "k/%C3%A9", data, content_type="text/x", x_amz_meta_a="1", cache_control="c"
    )
    assert headers_of(put)["etag"] == etag
    assert headers_of(put)["x-amz-checksum-type"] == "FULL_OBJECT"
    response = await service.get("k/%C3%A9", x_amz_checksum_mode="ENABLED")
    returned = headers_of(response)
    assert response.status == 200
    assert await bytes_of(response) == data
    assert (returned["etag"], returned["content-type"], returned["x-amz-meta-a"]) == (
        etag,
        "text/x",
        "1",
    )
    assert returned["cache-control"] == "c"
    assert returned["x-amz-checksum-crc64nvme"] == headers_of(put)["x-amz-checksum-crc64nvme"]
    head = await service.head("k/%C3%A9", x_amz_checksum_mode="ENABLED")
    assert headers_of(head) == returned
    assert head.content_length == size


async def test_declared_digests_are_verified_and_a_rejected_body_leaves_nothing(
    service: Service,
) -> None:
    for size in (10, 10 * STRIPE):
        wrong = base64.b64encode(bytes(16)).decode()
        with pytest.raises(S3Error) as raised:
            await service.put("k", bytes(size), content_md5=wrong)
        assert raised.value.code is ErrorCode.BAD_DIGEST
        assert raised.value.details["ExpectedDigest"] == "00" * 16
    assert service.shards() == 0
    assert not service.node.staged
    with pytest.raises(NoSuchKey):
        await service.get("k")


async def test_an_overwrite_queues_the_old_group_as_garbage(service: Service) -> None:
    await service.put("k", b"one")
    old = await service.record("k")
    await service.put("k", b"two")
    (garbage,) = await service.rig.memory.get_many([keys.garbage(old.group)])
    assert garbage is not None
    assert await bytes_of(await service.get("k")) == b"two"


@pytest.mark.parametrize("size", [1000, 5 * STRIPE])
async def test_ranges(size: int, service: Service) -> None:
    data = (bytes(range(251)) * (size // 251 + 1))[:size]
    await service.put("k", data)
    for text, low, high in [
        ("bytes=0-0", 0, 1),
        ("bytes=10-", 10, size),
        ("bytes=-7", size - 7, size),
        (f"bytes=5-{size * 2}", 5, size),
    ]:
        response = await service.get("k", range=text)
        assert response.status == 206
        assert await bytes_of(response) == data[low:high]
        assert headers_of(response)["content-range"] == f"bytes {low}-{high - 1}/{size}"
        assert "x-amz-checksum-crc64nvme" not in headers_of(response)
    with pytest.raises(S3Error) as raised:
        await service.get("k", range=f"bytes={size}-")
    assert raised.value.code is ErrorCode.INVALID_RANGE


async def test_suffix_range_of_an_empty_object_is_empty(service: Service) -> None:
    await service.put("k", b"")
    for send in (service.get, service.head):
        response = await send("k", range="bytes=-1")
        assert (response.status, response.body) == (200, b"")
        assert "content-range" not in headers_of(response)
    for text in ("bytes=0-", "bytes=-0"):
        with pytest.raises(S3Error) as raised:
            await service.get("k", range=text)
        assert raised.value.code is ErrorCode.INVALID_RANGE


async def test_if_range_resumes_only_the_same_object(service: Service) -> None:
    etag = headers_of(await service.put("k", b"old data"))["etag"]
    modified = headers_of(await service.head("k"))["last-modified"]
    for holds in (etag, etag.strip('"'), modified):
        assert await bytes_of(await service.get("k", range="bytes=4-", if_range=holds)) == b"data"
    past = "Thu, 01 Jan 2015 00:00:00 GMT"
    other = '"00000000000000000000000000000000"'
    for fails in (f"W/{etag}", past, other, "*", f"{other}, {etag}"):
        response = await service.get("k", range="bytes=4-", if_range=fails)
        assert (response.status, await bytes_of(response)) == (200, b"old data")
    await service.put("k", b"new")
    # beyond the end of the current object
    response = await service.get("k", range="bytes=4-", if_range=etag)
    assert (response.status, await bytes_of(response)) == (200, b"new")
    assert (await service.head("k", range="bytes=1-", if_range=etag)).status == 200


async def test_conditional_reads(service: Service) -> None:
    etag = headers_of(await service.put("k", b"data"))["etag"]
    assert (await service.get("k", if_match=etag)).status == 200
    with pytest.raises(PreconditionFailed):
        await service.get("k", if_match='"other"')
    unmodified = await service.get("k", if_none_match=etag)
    assert unmodified.status == 304
    assert headers_of(unmodified)["etag"] == etag
    assert unmodified.body == b""
    assert (await service.head("k", if_none_match="*")).status == 304
    await service.put(
        "cached", b"x", cache_control="max-age=60", expires="Thu, 01 Dec 2033 16:00:00 GMT"
    )
    for call in (service.get, service.head):
        returned = headers_of(await call("cached", if_none_match="*"))
        assert (returned["cache-control"], returned["expires"]) == (
            "max-age=60",
            "Thu, 01 Dec 2033 16:00:00 GMT",
        )
    future = "Fri, 01 Jan 2100 00:00:00 GMT"
    assert (await service.get("k", if_modified_since=future)).status == 200  # an invalid date
    now = headers_of(unmodified)["last-modified"]
    assert (await service.get("k", if_modified_since=now)).status == 304
    with pytest.raises(PreconditionFailed):
        await service.get("k", if_unmodified_since="Sat, 01 Jan 2000 00:00:00 GMT")


async def test_conditional_writes_and_deletes(service: Service) -> None:
    with pytest.raises(NoSuchKey):
        await service.put("k", b"x", if_match='"e"')
    etag = headers_of(await service.put("k", b"x", if_none_match="*"))["etag"]
    with pytest.raises(PreconditionFailed):
        await service.put("k", b"y", if_none_match="*")
    await service.put("k", b"y", if_match=etag)
    with pytest.raises(S3Error) as caught:  # S3 ignores date conditions on writes
        await service.put("k", b"z", if_unmodified_since="Sat, 01 Jan 2000 00:00:00 GMT")
    assert caught.value.code is ErrorCode.NOT_IMPLEMENTED
    with pytest.raises(PreconditionFailed):
        await service.call("DeleteObject", "DELETE", "k", if_match=etag)
    assert (await service.call("DeleteObject", "DELETE", "k")).status == 204
    assert (await service.call("DeleteObject", "DELETE", "k")).status == 204
    with pytest.raises(NoSuchKey):
        await service.head("k")


async def test_exactly_one_racing_conditional_write_wins(service: Service) -> None:
    async def attempt(number: int) -> bool:
        try:
            await service.put("k", str(number).encode(), if_none_match="*")
        except PreconditionFailed:
            return False
        return True

    won = await asyncio.gather(*(attempt(number) for number in range(12)))
    assert sum(won) == 1
    assert await bytes_of(await service.get("k")) == str(won.index(True)).encode()
    assert service.shards() == 3  # the losers' copies were discarded


async def test_version_ids_of_a_bucket_without_versions(service: Service) -> None:
    await service.put("k", b"x")
    assert (await service.get("k?versionId=null")).status == 200
    for version, code in [
        ("a" * 32, ErrorCode.NO_SUCH_VERSION),
        ("no", ErrorCode.INVALID_ARGUMENT),
    ]:
        with pytest.raises(S3Error) as raised:
            await service.get(f"k?versionId={version}")
        assert raised.value.code is code
    absent = "a" * 32
    await service.call("DeleteObject", "DELETE", f"k?versionId={absent}")
    assert (await service.head("k")).status == 200
    await service.call("DeleteObject", "DELETE", "k?versionId=null")
    with pytest.raises(NoSuchKey):
        await service.head("k")


async def test_response_overrides_replace_content_headers(service: Service) -> None:
    await service.put("k", b"x", content_type="a/b", content_language="de")
    response = await service.get("k?response-content-type=c/d&response-expires=never")
    returned = headers_of(response)
    assert (returned["content-type"], returned["expires"]) == ("c/d", "never")
    assert returned["content-language"] == "de"


async def test_batch_delete_accepts_keys_that_are_invalid_in_xml(service: Service) -> None:
    for key in ("a%01%EF%BF%BE", "b"):
        await service.put(key, b"x")
    objects_xml = "".join(f"<Object><Key>{key}</Key></Object>" for key in ("a\x01\ufffe", "b"))
    text = f"<Delete>{objects_xml}</Delete>".encode()
    md5 = base64.b64encode(hashlib.md5(text).digest()).decode()
    done = await service.call("DeleteObjects", "POST", "?delete", text, content_md5=md5)
    assert isinstance(done.body, bytes)
    returned = [element.text for element in etree.fromstring(done.body).iter("{*}Key")]
    assert returned == ["a\ufffd\ufffd", "b"]
    for key in ("a%01%EF%BF%BE", "b"):
        with pytest.raises(NoSuchKey):
            await service.head(key)


async def test_batch_delete_reports_each_key(service: Service) -> None:
    for key in ("a", "b&"):
        await service.put(key.replace("&", "%26"), b"x")
    text = (
        b"<Delete><Object><Key>a</Key></Object><Object><Key>b&amp;</Key>"
        b"<VersionId>null</VersionId></Object><Object><Key>none</Key></Object>"
        b"<Object><Key>a</Key><VersionId>bad</VersionId></Object></Delete>"
    )
    md5 = base64.b64encode(hashlib.md5(text).digest()).decode()
    with pytest.raises(S3Error):
        await service.call("DeleteObjects", "POST", "?delete", text)
    done = await service.call("DeleteObjects", "POST", "?delete", text, content_md5=md5)
    assert isinstance(done.body, bytes)
    assert done.body.count(b"<Deleted>") == 3
    assert b"<Key>b&amp;</Key><VersionId>null</VersionId>" in done.body
    assert b"<Code>NoSuchVersion</Code>" in done.body
    for key in ("a", "b%26"):
        with pytest.raises(NoSuchKey):
            await service.head(key)


async def test_a_copy_moves_no_bytes_and_outlives_its_source(service: Service) -> None:
    await service.put("a b", b"data", x_amz_meta_m="1", content_type="t/x")
    before = service.shards()
    copied = await service.call(
        "CopyObject", "PUT", "to", x_amz_copy_source="/bucket/a%20b?versionId=null"
    )
    assert isinstance(copied.body, bytes)
    assert b"<ETag>&quot;" in copied.body
    assert service.shards() == before
    await service.call("DeleteObject", "DELETE", "a%20b")
    response = await service.get("to")
    assert await bytes_of(response) == b"data"
    assert headers_of(response)["x-amz-meta-m"] == "1"
    record = await service.record("to")
    (reference,) = await service.rig.memory.get_many(
        [
            keys.group_reference_key(
                GroupId(record.group), keys.current_object_key(await _bucket_id(service), b"to")
            )
        ]
    )
    assert reference is not None


@pytest.mark.parametrize("size", [50_000, 5 * STRIPE])
async def test_an_object_that_is_lost_cannot_be_copied(size: int, service: Service) -> None:
    await service.put("k", bytes(size))
    left = (await service.record("k")).data
    assert left is not None
    *lost, _ = [drive for drive in service.node.drives.values() if drive.shards]
    for drive in lost[: left.m]:
        drive.shards.clear()
    service.node.calls.clear()
    await service.call("CopyObject", "PUT", "to", x_amz_copy_source="/bucket/k")
    assert "get" not in service.node.calls
    for drive in service.node.drives.values():
        drive.shards.clear()
    with pytest.raises(BlobDamaged):
        await service.call("CopyObject", "PUT", "rescue", x_amz_copy_source="/bucket/k")
    with pytest.raises(NoSuchKey):
        await service.head("rescue")


async def _bucket_id(s: Service) -> Any:
    return (await s.context.metadata.bucket("bucket", OWNER)).bucket_id


async def test_a_copy_onto_itself_needs_new_metadata(service: Service) -> None:
    await service.put("k", b"data", x_amz_meta_m="1", content_type="t/x")
    with pytest.raises(S3Error) as raised:
        await service.call("CopyObject", "PUT", "k", x_amz_copy_source="bucket/k")
    assert raised.value.code is ErrorCode.INVALID_REQUEST
    with pytest.raises(S3Error, match="RANGE is not supported"):
        await service.call(
            "CopyObject", "PUT", "k", x_amz_copy_source="bucket/k", range="bytes=0-1"
        )
    await service.call(
        "CopyObject",
        "PUT",
        "k",
        x_amz_copy_source="bucket/k",
        x_amz_metadata_directive="REPLACE",
        x_amz_meta_n="2",
    )
    returned = headers_of(await service.head("k"))
    assert returned["x-amz-meta-n"] == "2"
    assert "x-amz-meta-m" not in returned
    assert returned["content-type"] == "binary/octet-stream"
    assert await bytes_of(await service.get("k")) == b"data"


async def test_copy_may_request_another_checksum(service: Service) -> None:
    data = bytes(range(256)) * 1000
    await service.put("k", data)
    copied = await service.call(
        "CopyObject",
        "PUT",
        "to",
        x_amz_copy_source="bucket/k",
        x_amz_checksum_algorithm="SHA256",
    )
    expected = base64.b64encode(hashlib.sha256(data).digest()).decode()
    assert isinstance(copied.body, bytes)
    assert f"<ChecksumSHA256>{expected}</ChecksumSHA256>".encode() in copied.body


@pytest.mark.parametrize("source", ["bucket", "/", "bucket/", "bucket/%ff", ""])
async def test_a_malformed_copy_source_is_an_invalid_argument(
    source: str, service: Service
) -> None:
    with pytest.raises(S3Error) as raised:
        await service.call("CopyObject", "PUT", "k", x_amz_copy_source=source)
    assert raised.value.code is ErrorCode.INVALID_ARGUMENT


async def test_copy_checks_source_conditions_and_reports_what_is_missing(service: Service) -> None:
    await service.put("k", b"data")
    with pytest.raises(PreconditionFailed):
        await service.call(
            "CopyObject",
            "PUT",
            "to",
            x_amz_copy_source="bucket/k",
            x_amz_copy_source_if_match='"no"',
        )
    with pytest.raises(NoSuchKey):
        await service.call("CopyObject", "PUT", "to", x_amz_copy_source="bucket/none")
    with pytest.raises(NoSuchBucket):
        await service.call("CopyObject", "PUT", "to", x_amz_copy_source="other/k")


async def _multipart(s: Service, *, manifest: bool) -> list[bytes]:
    """Store a multipart object as a completed upload would."""
    bodies = [b"a" * 70_000, b"b" * 10, b"c" * 30_000]
    group = GroupId(b"U" * 16)
    parts = []
    for number, body in zip((2, 3, 7), bodies, strict=True):
        staged = await s.store.stage_bytes(body, group=group)
        stored = await s.store.commit(staged, b"u/upload", b"")
        checksum = hashlib.sha256(body).digest()
        parts.append(PartRef(number=number, data=stored.ref, checksum=checksum))
    reference = None
    if manifest:
        staged = await s.store.stage_bytes(encode_parts(parts), group=group)
        reference = (await s.store.commit(staged, b"u/upload", b"")).ref
    entry, _ = await s.context.metadata.lookup("bucket", "mp", OWNER)
    record = ObjectRecord(
        owner=OWNER.account_id,
        group=group,
        size_bytes=sum(map(len, bodies)),
        etag=bytes(16),
        etag_parts=3,
        modified_ms=1_700_000_000_000,
        commit_id=b"c" * 8,
        parts=() if manifest else tuple(parts),
        manifest=reference,
        checksum=Checksum(algorithm="SHA256", type="COMPOSITE", value=bytes(32), parts=3),
    )
    await s.context.metadata.commits.commit(entry, entry.object_key("mp"), record, new_group=True)
    return bodies


@pytest.mark.parametrize("manifest", [False, True])
async def test_multipart_objects_are_read_whole_by_range_and_by_part(
    manifest: bool, service: Service
) -> None:
    bodies = await _multipart(service, manifest=manifest)
    whole = b"".join(bodies)
    response = await service.get("mp")
    assert await bytes_of(response) == whole
    assert headers_of(response)["etag"] == f'"{"00" * 16}-3"'
    assert (
        await bytes_of(await service.get("mp", range="bytes=69999-70011")) == whole[69_999:70_012]
    )
    # Parts are addressed by position, because the uploaded part numbers have gaps.
    part = await service.get("mp?partNumber=2", x_amz_checksum_mode="ENABLED")
    returned = headers_of(part)
    assert part.status == 206
    assert await bytes_of(part) == bodies[1]
    assert returned["content-range"] == f"bytes 70000-70009/{len(whole)}"
    assert returned["x-amz-mp-parts-count"] == "3"
    expected = base64.b64encode(hashlib.sha256(bodies[1]).digest()).decode()
    assert returned["x-amz-checksum-sha256"] == expected
    with pytest.raises(S3Error) as raised:
        await service.get("mp?partNumber=4")
    assert raised.value.code is ErrorCode.INVALID_PART_NUMBER
    for number in (0, 2):
        with pytest.raises(S3Error) as raised:
            await service.get(f"mp?partNumber={number}", range="bytes=0-1")
        assert raised.value.code is ErrorCode.INVALID_REQUEST


async def test_attributes_page_through_parts(service: Service) -> None:
    await _multipart(service, manifest=True)

    async def get_attributes(**headers: str) -> str:
        result = await service.call(
            "GetObjectAttributes",
            "GET",
            "mp?attributes",
            x_amz_object_attributes="ETag,ObjectParts,Checksum,StorageClass,ObjectSize",
            **headers,
        )
        assert isinstance(result.body, bytes)
        return result.body.decode()

    text = await get_attributes(x_amz_max_parts="2")
    assert "<IsTruncated>true</IsTruncated>" in text
    assert "<NextPartNumberMarker>3</NextPartNumberMarker>" in text
    assert "<PartsCount>3</PartsCount>" in text
    assert text.count("<Part>") == 2
    assert f"<ETag>{'00' * 16}-3</ETag>" in text
    assert "<StorageClass>STANDARD</StorageClass>" in text
    assert "<MaxParts>1000</MaxParts>" in await get_attributes(x_amz_max_parts="many")
    composite = base64.b64encode(bytes(32)).decode()
    assert f"<ChecksumSHA256>{composite}</ChecksumSHA256><ChecksumType>COMPOSITE<" in text
    text = await get_attributes(x_amz_part_number_marker="3")
    assert "<IsTruncated>false</IsTruncated>" in text
    assert "<PartNumber>7</PartNumber><Size>30000</Size>" in text
    with pytest.raises(S3Error) as raised:
        await service.call("GetObjectAttributes", "GET", "mp?attributes")
    assert raised.value.code is ErrorCode.INVALID_REQUEST


async def test_put_survives_drives_failing_during_the_commit(service: Service) -> None:
    for size in (10, 40_000, 20 * STRIPE):
        for drive in service.node.drives.values():
            drive.fails = None
        await service.topology.health.poll()
        broken = list(service.node.drives.values())[:2]
        if size > 10:
            original = service.store.commit

            async def commit(*arguments: Any, real: Any = original, breaking: Any = broken) -> Any:
                for drive in breaking:
                    drive.fails = ShardOutcome.DRIVE_FAILED
                service.store.commit = real  # type: ignore[method-assign]
                return await real(*arguments)

            service.store.commit = commit  # type: ignore[method-assign,assignment]
        await service.put("k", bytes(size))
        assert await bytes_of(await service.get("k")) == bytes(size)
        if size > 10:
            record = await service.record("k")
            assert record.data is not None
            assert (record.data.k, record.data.m) == (2, 2)
            entry, _ = await service.context.metadata.lookup("bucket", "k", OWNER)
            (queued,) = await service.rig.memory.get_many(
                [keys.reencode_marker_key(entry.object_key("k"))]
            )
            assert queued is not None


async def test_put_survives_a_new_map_or_removed_mark_before_the_commit(service: Service) -> None:
    broken = next(iter(service.node.drives.values()))
    broken.fails = ShardOutcome.DRIVE_FAILED
    await service.topology.health.poll()
    original = service.store.commit
    disturbed = 0

    async def commit(*arguments: Any) -> Any:
        nonlocal disturbed
        stored = await original(*arguments)
        disturbed += 1
        await service.rig.memory.txn(
            Txn((), (Put(keys.MAP_CURRENT, encode(CurrentMapEpochRecord(epoch=1))),))
        )
        for compare in stored.compares:
            if compare.key.startswith(keys.DAMAGE_MARKS):
                await service.rig.memory.txn(Txn((), (DeleteRange(compare.key),)))
        return stored

    service.store.commit = commit  # type: ignore[method-assign,assignment]
    for number in range(6):
        await service.put(f"k{number}", bytes(40_000))
        assert await bytes_of(await service.get(f"k{number}")) == bytes(40_000)
    assert disturbed == 6


async def test_lost_data_is_an_error_and_a_replaced_object_is_reread(service: Service) -> None:
    await service.put("k", b"x" * 50_000)
    record = await service.record("k")
    assert record.data is not None
    for drive in service.node.drives.values():
        drive.shards.clear()
    with pytest.raises(BlobDamaged):
        await service.get("k")
    await service.put("k", b"y" * 50_000)
    assert await bytes_of(await service.get("k")) == b"y" * 50_000


async def test_the_record_in_the_envelope_is_the_committed_one(service: Service) -> None:
    await service.put("k", b"x", x_amz_meta_m="1")
    record = await service.record("k")
    for drive in service.node.drives.values():
        for _, envelope in drive.shards.values():
            returned = decode_envelope(envelope)
            assert decode(ObjectRecord, returned.record) == record
            assert returned.owner_key == keys.current_object_key(await _bucket_id(service), b"k")


@pytest.mark.parametrize(
    ("text", "key", "version"),
    [
        ("abc/k", "k", None),
        ("/abc/a%20b/c?versionId=null", "a b/c", b""),
        ("abc/a+b%2Bc", "a b+c", None),
        ("/abc/%E2%82%AC", "€", None),
        ("abc/" + "€".encode().decode("latin-1"), "€", None),
    ],
)
def test_copy_sources_are_parsed(text: str, key: str, version: bytes | None) -> None:
    source = copy_object.parse_copy_source({"x-amz-copy-source": text})
    assert (source.bucket, source.key, source.version) == ("abc", key, version)


@pytest.mark.parametrize(
    ("text", "message"),
    [
        *((text, "Invalid copy source bucket name") for text in ("", "//k", "b_c/k", "s3://abc/k")),
        *((text, "Invalid copy source object key") for text in ("abc", "/abc/")),
        *((f"abc/{key}", "Invalid copy source encoding") for key in ("%ff", "100% wool", "%", "€")),
        ("abc/k?versionId=", "Invalid version id specified"),
        *(
            (f"abc/k?{query}", "Unsupported copy source parameter.")
            for query in ("", "b", "versionid=null", "versionId=null&b", "b&versionId=null")
        ),
    ],
)
def test_invalid_copy_source_is_rejected(text: str, message: str) -> None:
    with pytest.raises(S3Error) as caught:
        copy_object.parse_copy_source({"x-amz-copy-source": text})
    assert (caught.value.code, caught.value.message) == (ErrorCode.INVALID_ARGUMENT, message)
