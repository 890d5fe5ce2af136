"""Multipart operations: checksums, part numbers, listings and copies."""

import re
from base64 import b64encode
from collections.abc import Awaitable
from hashlib import md5
from typing import Any

import msgspec
import pytest

from gateway.domain.lifecycle import LifecycleRule
from gateway.metadata import keys
from gateway.metadata.buckets.lifecycle import pack_lifecycle
from gateway.metadata.errors import NoSuchKey, PreconditionFailed
from gateway.metadata.multipart import uploads
from gateway.metadata.records import BucketRecord
from gateway.operations.objects import copy_digests
from gateway.operations.objects.ranges import stream_range
from gateway.s3.checksums import ChecksumAlgorithm, compute_checksum
from gateway.s3.errors import ErrorCode
from gateway.s3.message import S3Response
from placement.metastore.interface import DeleteRange, Put, Range, Txn, prefix_end
from storage_node.interface import ShardOutcome
from tests.support.doubles.metadata_doubles import OWNER
from tests.support.doubles.multipart_service import (
    BODIES,
    ROWS,
    Service,
    document_of,
    refused,
    service,
    text_of,
    texts_of,
)
from tests.support.doubles.s3_requests import request_of

__all__ = ["service"]


@pytest.mark.parametrize("name", [algorithm.text for algorithm in ChecksumAlgorithm])
async def test_checksums_are_required_stored_and_combined(service: Service, name: str) -> None:
    algorithm = ChecksumAlgorithm(name)
    response = await service.call(
        "CreateMultipartUpload", "POST", "key?uploads", x_amz_checksum_algorithm=name
    )
    kind = dict(response.headers)["x-amz-checksum-type"]
    assert kind == ("FULL_OBJECT" if name == "CRC64NVME" else "COMPOSITE")
    upload_id = text_of(response, "UploadId")
    other = ChecksumAlgorithm("SHA1" if name == "SHA256" else "SHA256")
    error = await refused(
        service.call(
            "UploadPart",
            "PUT",
            f"key?partNumber=1&uploadId={upload_id}",
            b"x",
            **{other.header: b64encode(compute_checksum(other, b"x")).decode()},
        )
    )
    assert error.code is ErrorCode.INVALID_REQUEST
    assert f"expected checksum Type: {name.lower()}" in error.message
    etags, sums = [], []
    for number, body in enumerate(BODIES, 1):
        value = b64encode(compute_checksum(algorithm, body)).decode()
        sums.append(value)
        etags.append(
            await service.part(upload_id, number, body, "key", **{algorithm.header: value})
        )
    if kind == "FULL_OBJECT":
        whole = b64encode(compute_checksum(algorithm, b"".join(BODIES))).decode()
    else:
        joined = b"".join(compute_checksum(algorithm, body) for body in BODIES)
        whole = b64encode(compute_checksum(algorithm, joined)).decode() + "-3"
    document = b"<CompleteMultipartUpload>" + b"".join(
        f"<Part><PartNumber>{n}</PartNumber><ETag>{etag}</ETag>"
        f"<Checksum{name}>{value}</Checksum{name}></Part>".encode()
        for n, (etag, value) in enumerate(zip(etags, sums, strict=True), 1)
    )
    document += b"</CompleteMultipartUpload>"
    path = f"key?uploadId={upload_id}"
    wrong = document.replace(sums[1].encode(), sums[0].encode())
    bad = b64encode(bytes(algorithm.size_bytes)).decode()
    bare = re.sub(rb"<Checksum.*?</Checksum\w+>", b"", document)
    for sent, headers, code in (
        (document, {algorithm.header: bad}, ErrorCode.BAD_DIGEST),
        (document, {algorithm.header: "bad"}, ErrorCode.BAD_DIGEST),
        (bare, {algorithm.header: "bad"}, ErrorCode.BAD_DIGEST),
        (document, {other.header: bad}, ErrorCode.INVALID_REQUEST),
        (document, {"x-amz-mp-object-size": "1"}, ErrorCode.INVALID_REQUEST),
        (document, {"x-amz-mp-object-size": "much"}, ErrorCode.INVALID_REQUEST),
        (wrong, {}, ErrorCode.INVALID_PART),
    ):
        call = service.call("CompleteMultipartUpload", "POST", path, sent, **headers)
        assert (await refused(call)).code is code
    if kind == "COMPOSITE":
        call = service.call("CompleteMultipartUpload", "POST", path, bare)
        assert (await refused(call)).code is ErrorCode.INVALID_REQUEST
    size = str(sum(map(len, BODIES)))
    response = await service.call(
        "CompleteMultipartUpload",
        "POST",
        path,
        document,
        **{algorithm.header: whole, "x-amz-mp-object-size": size, "x-amz-checksum-type": kind},
    )
    assert text_of(response, f"Checksum{name}") == whole
    assert text_of(response, "ChecksumType") == kind


async def test_undeclared_part_checksum_is_verified_and_echoed(service: Service) -> None:
    upload_id = await service.create()
    value = b64encode(compute_checksum(ChecksumAlgorithm.CRC32, b"body")).decode()
    path = f"key?partNumber=1&uploadId={upload_id}"
    response = await service.call("UploadPart", "PUT", path, b"body", x_amz_checksum_crc32=value)
    headers = dict(response.headers)
    assert headers["x-amz-checksum-crc32"] == value
    error = await refused(
        service.call("UploadPart", "PUT", path, b"other", x_amz_checksum_crc32=value)
    )
    assert error.code is ErrorCode.BAD_DIGEST
    listed = await service.call("ListParts", "GET", f"key?uploadId={upload_id}")
    assert texts_of(listed, "Part/ChecksumCRC32") == [value]
    body = document_of([(1, headers["ETag"])], f"<ChecksumCRC32>{value}</ChecksumCRC32>")
    response = await service.call(
        "CompleteMultipartUpload", "POST", f"key?uploadId={upload_id}", body
    )
    whole = compute_checksum(ChecksumAlgorithm.CRC64NVME, b"body")
    assert text_of(response, "ChecksumCRC64NVME") == b64encode(whole).decode()


async def test_undeclared_object_checksum_is_ignored(service: Service) -> None:
    upload_id = await service.create()
    etag = await service.part(upload_id, 1, b"abc")
    done = await service.complete(
        upload_id, [(1, etag)], x_amz_checksum_crc32=b64encode(bytes(4)).decode()
    )
    assert done.status == 200


async def test_completion_can_be_repeated_only_while_the_object_exists(service: Service) -> None:
    upload_id = await service.create()
    parts = [(1, await service.part(upload_id, 1, b"abc"))]
    first = await service.complete(upload_id, parts)
    assert (await service.complete(upload_id, parts)).body == first.body
    await service.call("DeleteObject", "DELETE", "key")
    error = await refused(service.complete(upload_id, parts))
    assert error.code is ErrorCode.NO_SUCH_UPLOAD


@pytest.mark.parametrize("number", ["0", "-1", "10001", "x", "", "1e3", "\u0661"])
async def test_part_numbers_run_from_1_to_10000(service: Service, number: str) -> None:
    upload_id = await service.create()
    quoted = number.encode().hex("%")
    quoted = f"%{quoted}" if quoted else ""
    path = f"key?partNumber={quoted}&uploadId={upload_id}"
    error = await refused(service.call("UploadPart", "PUT", path, b"x"))
    assert error.code is ErrorCode.INVALID_ARGUMENT
    assert error.details["ArgumentName"] == "partNumber"


@pytest.mark.parametrize("upload_id", ["abc1234def", "0" * 32, "F" * 32, "", "zz" * 16])
async def test_unknown_upload_ids_are_not_found(service: Service, upload_id: str) -> None:
    for call in (
        service.part(upload_id, 1, b"x"),
        service.complete(upload_id, [(1, "00" * 16)]),
        service.abort(upload_id),
        service.call("ListParts", "GET", f"key?uploadId={upload_id}"),
    ):
        assert (await refused(call)).code is ErrorCode.NO_SUCH_UPLOAD
    assert service.blobs() == set()


async def test_an_upload_is_found_under_its_own_key_only(service: Service) -> None:
    upload_id = await service.create("key")
    error = await refused(service.part(upload_id, 1, b"x", "other"))
    assert error.code is ErrorCode.NO_SUCH_UPLOAD


async def test_parts_are_listed_in_pages(service: Service) -> None:
    upload_id = await service.create()
    for number in (1, 2, 7, 10_000):
        await service.part(upload_id, number, b"p" * number)
    path = f"key?uploadId={upload_id}"
    page = await service.call("ListParts", "GET", f"{path}&max-parts=2")
    assert texts_of(page, "Part/PartNumber") == ["1", "2"]
    assert text_of(page, "IsTruncated") == "true"
    assert text_of(page, "NextPartNumberMarker") == "2"
    page = await service.call("ListParts", "GET", f"{path}&max-parts=2&part-number-marker=2")
    assert texts_of(page, "Part/PartNumber") == ["7", "10000"]
    assert texts_of(page, "Part/Size") == ["7", "10000"]
    assert text_of(page, "IsTruncated") == "false"
    page = await service.call("ListParts", "GET", f"{path}&part-number-marker=2147483647")
    assert texts_of(page, "Part/PartNumber") == []
    page = await service.call("ListParts", "GET", f"{path}&max-parts=0")
    assert texts_of(page, "Part/PartNumber") == []
    assert text_of(page, "IsTruncated") == "false"
    error = await refused(service.call("ListParts", "GET", f"{path}&max-parts=-1"))
    assert error.code is ErrorCode.INVALID_ARGUMENT


async def test_uploads_are_listed_by_key_and_initiation_until_they_are_done(
    service: Service,
) -> None:
    ids: dict[str, list[str]] = {}
    for key in ("b", "a/1", "a/2", "b", "c%20d"):
        ids.setdefault(key, []).append(await service.create(key))
    done = await service.create("aa")
    await service.complete(done, [(1, await service.part(done, 1, b"x", "aa"))], "aa")

    async def listed(query: str = "") -> S3Response:
        row = ROWS["ListMultipartUploads"]
        request = request_of("GET", f"http://localhost:9000/bucket?uploads&{query}", {})
        request.principal = OWNER
        return await row.handle(service.context, request)

    listing = await listed()
    assert texts_of(listing, "Upload/Key") == ["a/1", "a/2", "b", "b", "c d"]
    assert texts_of(listing, "Upload/UploadId")[2:4] == ids["b"]
    assert texts_of(listing, "Upload/Owner/ID") == [OWNER.canonical_id] * 5
    listing = await listed("delimiter=/&encoding-type=url")
    assert texts_of(listing, "Upload/Key") == ["b", "b", "c%20d"]
    assert texts_of(listing, "CommonPrefixes/Prefix") == ["a/"]
    # The next markers are set even on the last page. The prefix is echoed only if requested.
    assert text_of(listing, "NextKeyMarker") == "c%20d"
    assert text_of(listing, "NextUploadIdMarker") == ids["c%20d"][0]
    assert texts_of(listing, "Prefix") == []
    listing = await listed("prefix=zz")
    assert (text_of(listing, "NextKeyMarker"), text_of(listing, "Prefix")) == ("", "zz")
    listing = await listed("max-uploads=1&delimiter=/")
    assert text_of(listing, "NextKeyMarker") == "a/"
    listing = await listed("max-uploads=1&delimiter=/&key-marker=a/")
    assert texts_of(listing, "Upload/UploadId") == ids["b"][:1]
    assert text_of(listing, "IsTruncated") == "true"
    marker = text_of(listing, "NextUploadIdMarker")
    listing = await listed(f"key-marker=b&upload-id-marker={marker}")
    assert texts_of(listing, "Upload/UploadId") == [ids["b"][1], *ids["c%20d"]]
    for query in ("max-uploads=x", "encoding-type=xml", "key-marker=b&upload-id-marker=x"):
        assert (await refused(listed(query))).code is ErrorCode.INVALID_ARGUMENT


async def test_listing_does_not_read_finished_uploads(service: Service) -> None:
    for number in range(20):
        key = f"done{number}"
        upload_id = await service.create(key)
        parts = [(1, await service.part(upload_id, 1, b"x", key))]
        first = await service.complete(upload_id, parts, key)
        again = await service.complete(upload_id, parts, key)
        assert (first.status, first.body) == (again.status, again.body)
    await service.create("open")
    metadata = service.context.metadata
    source = uploads.UploadListingSource(metadata, await metadata.bucket("bucket", OWNER))
    page = await source.page(b"", None, 5)
    assert [item.key for item in page.items] == [b"open"]
    assert not page.more
    assert len(await service.under(keys.FINISHED_UPLOADS)) == 20
    assert (
        await uploads.clean_up_stale_uploads(
            service.rig.memory, lambda entry: uploads.DONE_RETENTION_MS
        )
        == 20
    )
    assert await service.under(keys.FINISHED_UPLOADS) == []


async def test_uploads_finished_by_an_older_release_behave_alike_and_are_unlisted(
    service: Service,
) -> None:
    upload_id = await service.create()
    parts = [(1, await service.part(upload_id, 1, b"x"))]
    first = await service.complete(upload_id, parts)
    key = await service.upload_key(upload_id)
    (value,) = await service.under(keys.FINISHED_UPLOADS)
    moved = (DeleteRange(keys.finished_upload_key(key)), Put(key, value))
    await service.rig.memory.txn(Txn((), moved))
    assert (await service.complete(upload_id, parts)).body == first.body
    metadata = service.context.metadata
    source = uploads.UploadListingSource(metadata, await metadata.bucket("bucket", OWNER))
    assert [item.value for item in (await source.page(b"", None, 5)).items] == [None]
    assert (
        await uploads.clean_up_stale_uploads(
            service.rig.memory, lambda entry: uploads.DONE_RETENTION_MS
        )
        == 1
    )
    assert await service.upload(upload_id) is None


async def test_parts_are_copied_from_ranges_of_plain_and_multipart_objects(
    service: Service,
) -> None:
    source = await service.create("multi")
    parts = [(n, await service.part(source, n, b, "multi")) for n, b in enumerate(BODIES, 1)]
    await service.complete(source, parts, "multi")
    await service.call("PutObject", "PUT", "plain", bytes(range(256)) * 1000)
    await service.call("PutObject", "PUT", "empty", b"")
    upload_id = await service.create()

    async def copied(number: int, key: str, **headers: str) -> tuple[int, str]:
        path = f"key?partNumber={number}&uploadId={upload_id}"
        response = await service.call(
            "UploadPartCopy", "PUT", path, x_amz_copy_source=f"/bucket/{key}", **headers
        )
        return number, text_of(response, "ETag")

    expected = b"".join(BODIES)[4990:9100] + bytes(range(256)) * 1000 + b""
    listed = [
        await copied(1, "multi", x_amz_copy_source_range="bytes=4990-9099"),
        await copied(2, "plain"),
        await copied(3, "empty"),
    ]
    await service.complete(upload_id, listed)
    assert await service.body() == expected
    record = await service.record()
    assert record is not None
    assert record.checksum is not None
    assert record.checksum.value == compute_checksum(ChecksumAlgorithm.CRC64NVME, expected)


@pytest.mark.parametrize("name", ["CRC64NVME", "CRC32", "SHA256"])
async def test_copy_of_a_multipart_object_is_a_single_part_object(
    service: Service, name: str
) -> None:
    """Source: S3 API Reference, "Object", and User Guide, "Checking object integrity"."""
    algorithm, whole = ChecksumAlgorithm(name), b"".join(BODIES)
    upload_id = await service.create("source", x_amz_checksum_algorithm=name)
    document = b"<CompleteMultipartUpload>"
    for number, body in enumerate(BODIES, 1):
        value = b64encode(compute_checksum(algorithm, body)).decode()
        sent = {algorithm.header: value}
        etag = await service.part(upload_id, number, body, "source", **sent)
        document += (
            f"<Part><PartNumber>{number}</PartNumber><ETag>{etag}</ETag>"
            f"<Checksum{name}>{value}</Checksum{name}></Part>"
        ).encode()
    path = f"source?uploadId={upload_id}"
    document += b"</CompleteMultipartUpload>"
    await service.call("CompleteMultipartUpload", "POST", path, document)
    before = service.blobs()
    etag, expected = (
        f'"{md5(whole).hexdigest()}"',
        b64encode(compute_checksum(algorithm, whole)),
    )

    copied = await service.call("CopyObject", "PUT", "key", x_amz_copy_source="bucket/source")
    assert text_of(copied, "ETag") == etag
    assert text_of(copied, f"Checksum{name}") == expected.decode()
    assert text_of(copied, "ChecksumType") == "FULL_OBJECT"
    assert service.blobs() == before  # the copy shares the source's bytes
    response_headers = dict((await service.call("HeadObject", "HEAD", "key?partNumber=1")).headers)
    assert response_headers["ETag"] == etag
    assert "x-amz-mp-parts-count" not in response_headers
    error = await refused(service.call("GetObject", "GET", "key?partNumber=2"))
    assert error.code is ErrorCode.INVALID_PART_NUMBER
    attributes = await service.call(
        "GetObjectAttributes",
        "GET",
        "key?attributes",
        x_amz_object_attributes="Checksum,ObjectParts",
    )
    assert isinstance(attributes.body, bytes)
    assert expected + f"</Checksum{name}><ChecksumType>FULL".encode() in attributes.body
    assert b"ObjectParts" not in attributes.body
    assert await service.body() == whole


async def test_copy_reads_its_source_only_to_compute_a_missing_etag(
    service: Service, monkeypatch: pytest.MonkeyPatch
) -> None:
    upload_id = await service.create("parts")
    await service.complete(
        upload_id, [(1, await service.part(upload_id, 1, b"a" * 5000, "parts"))], "parts"
    )
    reads: list[str] = []

    async def counted(*arguments: Any) -> Any:
        reads.append("")
        return await stream_range(*arguments)

    monkeypatch.setattr(copy_digests, "stream_range", counted)
    await service.call("CopyObject", "PUT", "copy", x_amz_copy_source="bucket/parts")
    assert len(reads) == 1
    for source, key in (("copy", "again"), ("again", "again")):
        await service.call(
            "CopyObject",
            "PUT",
            key,
            x_amz_copy_source=f"bucket/{source}",
            x_amz_metadata_directive="REPLACE",
        )
    assert len(reads) == 1
    monkeypatch.setattr(copy_digests, "OBJECT_SIZE_BYTES_MAX", 4999)
    copied = await service.call("CopyObject", "PUT", "long", x_amz_copy_source="bucket/parts")
    assert text_of(copied, "ETag").endswith('-1"')
    assert len(reads) == 1


async def test_uploads_report_their_abort_date(service: Service) -> None:
    rule = LifecycleRule(id="ends uploads", enabled=True, abort_days=2)

    def change(record: BucketRecord) -> BucketRecord:
        return msgspec.structs.replace(record, lifecycle=pack_lifecycle((rule,)))

    plain = await service.call("CreateMultipartUpload", "POST", "key?uploads")
    assert "x-amz-abort-date" not in dict(plain.headers)
    await service.context.metadata.change_bucket("bucket", OWNER, change)
    created = await service.call("CreateMultipartUpload", "POST", "key?uploads")
    listed = await service.call("ListParts", "GET", f"key?uploadId={text_of(created, 'UploadId')}")
    for response in (created, listed):
        response_headers = dict(response.headers)
        assert response_headers["x-amz-abort-date"] == "Fri, 17 Nov 2023 00:00:00 GMT"
        assert response_headers["x-amz-abort-rule-id"] == "ends uploads"


async def test_invalid_part_copies_are_rejected(service: Service) -> None:
    await service.call("PutObject", "PUT", "source", b"12345")
    upload_id = await service.create()
    path = f"key?partNumber=1&uploadId={upload_id}"

    def copied(source: str = "/bucket/source", **headers: str) -> Awaitable[S3Response]:
        return service.call("UploadPartCopy", "PUT", path, x_amz_copy_source=source, **headers)

    for text in ("0-2", "bytes=0", "bytes=hello-world", "bytes=0-bar", "bytes=0-2,3-5"):
        error = await refused(copied(x_amz_copy_source_range=text))
        assert error.code is ErrorCode.INVALID_ARGUMENT
    for text in ("bytes=0-21", "bytes=5-5"):
        error = await refused(copied(x_amz_copy_source_range=text))
        assert error.code is ErrorCode.INVALID_ARGUMENT
        assert error.message == "Range specified is not valid for source object of size: 5"
        assert error.details["ArgumentName"] == "x-amz-copy-source-range"
    with pytest.raises(NoSuchKey):
        await copied("/bucket/absent")
    with pytest.raises(PreconditionFailed):
        await copied(x_amz_copy_source_if_match="other")
    assert await service.under(keys.PARTS) == []


async def test_reduced_width_part_marks_the_object_for_reencoding(service: Service) -> None:
    for drive in list(service.node.drives.values())[:2]:
        drive.fails = ShardOutcome.DRIVE_FAILED
    await service.topology.refresh()
    upload_id = await service.create()
    # The first write discovers the failed drives. Later writes plan without them.
    await service.part(upload_id, 1, b"n" * 100_000)
    etag = await service.part(upload_id, 1, b"n" * 100_000)
    await service.complete(upload_id, [(1, etag)])
    assert await service.body() == b"n" * 100_000
    found = await service.rig.memory.range(
        Range(keys.REDUCED_WIDTH, prefix_end(keys.REDUCED_WIDTH))
    )
    entry = await service.context.metadata.bucket("bucket", OWNER)
    assert [kv.key for kv in found.kvs] == [keys.reencode_marker_key(entry.object_key("key"))]
