"""The steps that S3 clients take. Each can rely on the bucket having an object."""

from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from typing import Any
from urllib.parse import quote, urlencode

from gateway.s3.history_names import history_bucket_name
from tests.functional.bucket_history.generator.bucket import (
    ENCRYPTIONS,
    SIZES,
    Bucket,
    key_arguments,
)
from tests.functional.bucket_history.generator.model import KEYS, OWNER, Chunk, Content, Version
from tests.functional.bucket_history.generator.stores import PART_SIZE_BYTES_MIN

ACLS = ("private", "public-read")
CONCURRENT_APPENDS_MAX = 300


def _choose_tags(bucket: Bucket) -> dict[str, str]:
    return {"n": str(bucket.random.randrange(1000))} if bucket.random.random() < 0.7 else {}


def _choose_attributes(bucket: Bucket) -> tuple[Content, dict[str, Any]]:
    """Return a new object without its data, and the arguments that describe it."""
    metadata, tags = {"n": str(len(bucket.model.changes))}, _choose_tags(bucket)
    encryption = bucket.random.choice(("", *ENCRYPTIONS))
    arguments = {
        "Metadata": metadata,
        "Tagging": urlencode(tags),
        "ACL": bucket.random.choice(ACLS),
    }
    return Content(b"", "", metadata, tags, encryption), arguments | ENCRYPTIONS[encryption]


def _choose_version(bucket: Bucket) -> tuple[dict[str, str], int, Content]:
    """Return the arguments that name a current or noncurrent version, its index and its content."""
    key = bucket.choose_key(must_exist=True)
    versions = bucket.model.versions[key]
    named, index = {"Bucket": bucket.name, "Key": key}, -1
    if bucket.model.versioning and bucket.random.random() < 0.5:
        index = bucket.random.choice([n for n, each in enumerate(versions) if each.content])
        named["VersionId"] = versions[index].id
    content = versions[index].content
    assert content is not None
    return named, index, content


def _choose_source(bucket: Bucket) -> tuple[dict[str, Any], Content]:
    """Return the arguments to copy from a version, a snapshot or an earlier time, and the content."""
    named, _, content = _choose_version(bucket)
    mark = bucket.random.choice(bucket.model.marks)
    if mark.state and bucket.random.random() < 0.4:
        key, content = bucket.random.choice(list(mark.state.items()))
        named = {"Bucket": history_bucket_name(bucket.name, mark.label), "Key": key}
    return {"CopySource": named, **key_arguments(content, "CopySource")}, content


def _with_parts(content: Content, parts: list[bytes], etag: str) -> Content:
    data, sizes = b"".join(parts), tuple(map(len, parts))
    return replace(content, data=data, etag=etag, part_sizes=sizes, chunks=(Chunk(len(data)),))


def put(bucket: Bucket) -> None:
    key, body = bucket.choose_key(), bucket.choose_body()
    content, arguments = _choose_attributes(bucket)
    done = bucket.choose_client().put_object(Bucket=bucket.name, Key=key, Body=body, **arguments)
    bucket.model.add(key, _with_parts(content, [body], done["ETag"]), done.get("VersionId"))


def upload_parts(bucket: Bucket) -> None:
    """Upload parts, copy others from ranges of objects, and leave one part unused."""
    s3, (source, original) = bucket.choose_client(), _choose_source(bucket)
    key, (content, arguments) = bucket.choose_key(), _choose_attributes(bucket)
    named = {"Bucket": bucket.name, "Key": key}
    named["UploadId"] = s3.create_multipart_upload(**named, **arguments)["UploadId"]
    named |= key_arguments(content)
    count, bodies, parts = bucket.random.choice((1, 2, 2, 3)), [], []
    s3.upload_part(**named, PartNumber=count + 1, Body=b"a part that is not used")
    for number in range(1, count + 1):
        least = PART_SIZE_BYTES_MIN if number < count else 1
        if len(original.data) >= least and bucket.random.random() < 0.5:
            first = bucket.random.randint(0, len(original.data) - least)
            end = bucket.random.randint(first + least, len(original.data))
            bodies.append(original.data[first:end])
            span = f"bytes={first}-{end - 1}"
            done = s3.upload_part_copy(**named, **source, PartNumber=number, CopySourceRange=span)
        else:
            bodies.append(bucket.choose_body(tuple(n for n in SIZES if n >= least or count == 1)))
            done = s3.upload_part(**named, PartNumber=number, Body=bodies[-1])
        parts.append({"PartNumber": number, "ETag": done.get("CopyPartResult", done)["ETag"]})
    done = s3.complete_multipart_upload(**named, MultipartUpload={"Parts": parts})
    bucket.model.add(key, _with_parts(content, bodies, done["ETag"]), done.get("VersionId"))


def append(bucket: Bucket) -> None:
    """Append a few blocks or many lines, so that parts are merged and many states share data."""
    key = bucket.choose_key(must_exist=True)
    count = bucket.random.choice((1, 2, 5, 20))
    for number in range(count):
        old, body = (
            bucket.model.state[key],
            bucket.choose_body(SIZES[1:] if number < 2 else (10, 2000)),
        )
        done = bucket.choose_client().put_object(
            Bucket=bucket.name,
            Key=key,
            Body=body,
            WriteOffsetBytes=len(old.data),
            **key_arguments(old),
        )
        new = _with_parts(old, [old.data + body], done["ETag"])
        chunks = (*old.chunks, Chunk(len(body), is_appended=True))
        bucket.model.add(key, replace(new, chunks=chunks), done.get("VersionId"))


def copy(bucket: Bucket) -> None:
    (source, original), (content, arguments) = _choose_source(bucket), _choose_attributes(bucket)
    key = bucket.choose_key()
    del arguments["Tagging"]
    done = bucket.choose_client().copy_object(
        Bucket=bucket.name, Key=key, MetadataDirective="REPLACE", **source, **arguments
    )
    content = _with_parts(content, [original.data], done["CopyObjectResult"]["ETag"])
    bucket.model.add(
        key, replace(content, tags=original.tags, part_sizes=()), done.get("VersionId")
    )


def copy_growing_log(bucket: Bucket) -> None:
    """Continue a copy of an object as a log, and copy that log while it grows.

    The log is in the scratch bucket, because the number of appends does not follow from the seed.
    """
    s3, (source, content) = bucket.s3, _choose_source(bucket)
    log, encryption = {"Bucket": bucket.scratch, "Key": "log"}, ENCRYPTIONS[content.encryption]
    s3.copy_object(**log, **source, **encryption)
    block, line = bucket.choose_body((16 << 20,)), bucket.choose_body((10, 2000))
    s3.put_object(**log, **encryption, Body=block, WriteOffsetBytes=len(content.data))
    start, count = content.data + block, 0
    source["CopySource"] = log
    with ThreadPoolExecutor() as pool:
        copying = pool.submit(
            s3.copy_object, Bucket=bucket.scratch, Key="copy", **source, **encryption
        )
        while not copying.done() and count < CONCURRENT_APPENDS_MAX:
            s3.put_object(
                **log, **encryption, Body=line, WriteOffsetBytes=len(start) + count * len(line)
            )
            count += 1
    if error := copying.exception():
        bucket.report("valid requests", str(error))
    else:
        data = bucket.read(bucket.scratch, "copy").data
        lines = min(count, (len(data) - len(start)) // len(line))
        assert data == start + line * lines, "the copy is not a state of the log"
    bucket.empty(bucket.scratch)


def rename(bucket: Bucket) -> None:
    model, source = bucket.model, bucket.choose_key(must_exist=True)
    key = bucket.random.choice([each for each in KEYS if each != source])
    expected = model.state
    expected[key] = expected.pop(source)
    bucket.choose_client().rename_object(Bucket=bucket.name, Key=key, RenameSource=quote(source))
    model.touch([source, key])
    if model.requester == OWNER:
        model.accept(key, expected[key])
    bucket.adopt_versions(expected)


def tag(bucket: Bucket) -> None:
    s3, (named, index, content) = bucket.choose_client(), _choose_version(bucket)
    if tags := _choose_tags(bucket):
        tag_set = [{"Key": name, "Value": value} for name, value in tags.items()]
        s3.put_object_tagging(**named, Tagging={"TagSet": tag_set})
    else:
        s3.delete_object_tagging(**named)
    versions, content = bucket.model.versions[named["Key"]], replace(content, tags=tags)
    versions[index] = Version(versions[index].id, content)
    bucket.model.seen.append(content)
    bucket.model.touch([named["Key"]])


def change_access(bucket: Bucket) -> None:
    """Set a version's ACL and legal hold, so that its record differs from the one in its shards."""
    s3, (named, _, _) = bucket.choose_client(), _choose_version(bucket)
    s3.put_object_acl(**named, ACL=bucket.random.choice(ACLS))
    if bucket.has_lock:
        s3.put_object_legal_hold(**named, LegalHold={"Status": "ON"})
    bucket.model.touch([named["Key"]])


def delete(bucket: Bucket) -> None:
    key = bucket.choose_key()
    done = bucket.choose_client().delete_object(Bucket=bucket.name, Key=key)
    bucket.model.add(key, None, done.get("VersionId"))


def delete_several(bucket: Bucket) -> None:
    objects = [{"Key": key} for key in bucket.random.sample(KEYS, 3)]
    done = bucket.choose_client().delete_objects(Bucket=bucket.name, Delete={"Objects": objects})
    assert "Errors" not in done, done
    for each in done["Deleted"]:
        bucket.model.add(each["Key"], None, each.get("DeleteMarkerVersionId"))


def delete_version(bucket: Bucket) -> None:
    s3, key = (
        bucket.choose_client(),
        bucket.random.choice([key for key in KEYS if bucket.model.versions[key]]),
    )
    versions = bucket.model.versions[key]
    version = versions.pop(bucket.random.choice((-1, bucket.random.randrange(len(versions)))))
    named = {"Bucket": bucket.name, "Key": key, "VersionId": version.id}
    if bucket.has_lock and version.content:
        s3.put_object_legal_hold(**named, LegalHold={"Status": "OFF"})
    s3.delete_object(**named)
    bucket.model.touch([key])


def change_versioning(bucket: Bucket) -> None:
    model = bucket.model
    if not bucket.has_lock:
        model.versioning = "Suspended" if model.versioning == "Enabled" else "Enabled"
        bucket.s3.put_bucket_versioning(
            Bucket=bucket.name, VersioningConfiguration={"Status": model.versioning}
        )
