"""Metadata keys: order and uniqueness."""

from hypothesis import given
from hypothesis import strategies as st

from gateway.metadata import keys
from placement.ids import BucketId, UploadId
from placement.metastore.interface import prefix_end

BUCKET = BucketId(b"\xff\x00bucket")
UPLOAD = UploadId(b"\xffuploaduploadupl")
s3_keys = st.text(max_size=8).map(str.encode)


@given(s3_keys)
def test_s3_key_round_trips_through_the_record_key(key: bytes) -> None:
    assert keys.s3_key_of_record_key(keys.current_object_key(BUCKET, key)) == key


@given(s3_keys, s3_keys)
def test_record_keys_are_ordered_as_s3_keys(one: bytes, other: bytes) -> None:
    assert (one < other) == (
        keys.current_object_key(BUCKET, one) < keys.current_object_key(BUCKET, other)
    )


@given(s3_keys, s3_keys)
def test_no_record_key_is_a_prefix_of_another(one: bytes, other: bytes) -> None:
    if one != other:
        assert not keys.current_object_key(BUCKET, one).startswith(
            keys.current_object_key(BUCKET, other)
        )


@given(s3_keys, s3_keys)
def test_a_prefix_covers_exactly_the_keys_that_begin_with_it(prefix: bytes, key: bytes) -> None:
    start = keys.current_objects_prefix(BUCKET) + keys.escape(prefix)
    inside = start <= keys.current_object_key(BUCKET, key) < prefix_end(start)
    assert inside == key.startswith(prefix)


@given(s3_keys)
def test_upload_key_identifies_its_object_key(key: bytes) -> None:
    upload = keys.upload(BUCKET, key, UPLOAD)
    assert keys.object_key_of_upload(upload) == keys.current_object_key(BUCKET, key)
    assert keys.finished_upload_key(upload) == b"f/" + upload[2:]
