"""Reads the erasure-coding schemes that are set on buckets, or that open uploads use."""

from gateway.domain.storage_classes import scheme_from_record
from gateway.metadata import keys
from gateway.metadata.records import BucketRecord, UploadRecord
from ops.keeper.tolerant_reads import try_decode
from placement.metastore.interface import Metastore
from placement.metastore.pages import iter_pages_with_prefix
from placement.schemes import Scheme

_RECORDS_PER_PAGE = 200


async def read_bucket_schemes(metastore: Metastore) -> set[Scheme]:
    """Return the schemes of all buckets that have one, including buckets that can be undeleted."""
    schemes = set()
    async for page in iter_pages_with_prefix(metastore, keys.BUCKETS, page_keys=_RECORDS_PER_PAGE):
        for kv in page.kvs:
            record = try_decode(BucketRecord, kv)
            if scheme := record and scheme_from_record(record.scheme):
                schemes.add(scheme)
    return schemes


async def read_upload_schemes(metastore: Metastore) -> set[Scheme]:
    """Return the schemes with which open multipart uploads will store their further parts."""
    schemes = set()
    async for page in iter_pages_with_prefix(metastore, keys.UPLOADS, page_keys=_RECORDS_PER_PAGE):
        for kv in page.kvs:
            record = try_decode(UploadRecord, kv)
            if record and record.state == "open" and (scheme := scheme_from_record(record.scheme)):
                schemes.add(scheme)
    return schemes
