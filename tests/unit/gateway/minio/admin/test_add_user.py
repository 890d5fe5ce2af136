"""MinIO's `add-user` replaces the secret key of an existing user atomically."""

import json
from unittest.mock import Mock

from gateway.iam.action import CallHttpContext
from gateway.metadata import keys
from gateway.metadata.records import AccessKeyRecord, decode
from gateway.minio.admin.caller import MinioCaller
from gateway.minio.admin.request import MinioAdminRequest
from gateway.minio.admin.users import add_user
from placement.metastore.interface import Range
from tests.support.doubles.gateway_app import context_of, s3_request
from tests.support.doubles.metadata_doubles import Rig


async def test_user_has_the_old_or_the_new_secret_at_every_revision() -> None:
    """Otherwise a failure in the middle of the request would lock the user out."""
    rig = Rig()
    await rig.ready()
    root = await rig.metadata.identity("AKIAROOT")
    assert root is not None
    caller = MinioCaller(CallHttpContext(context_of(rig), s3_request(), Mock()), root.principal)
    key = keys.access_key("miner")

    async def set_secret(secret: str) -> int:
        body = json.dumps({"secretKey": secret}).encode()
        await add_user(caller, MinioAdminRequest({"accessKey": "miner"}, body, ""))
        return (await rig.memory.range(Range(key))).revision

    async def secret_at(revision: int) -> bytes:
        (stored,) = (await rig.memory.range(Range(key, revision=revision))).kvs
        sealed = decode(AccessKeyRecord, stored.value).sealed_secret
        return rig.metadata.identities.credentials.open(sealed, key)

    first, last = await set_secret("first-secret"), await set_secret("second-secret")
    secrets = [await secret_at(revision) for revision in range(first, last + 1)]
    assert secrets == [b"first-secret", b"second-secret"]
