"""Runs `ostraka admin secrets`, and interrupts it at the end of each phase."""

from contextlib import suppress
from unittest.mock import patch

import msgspec
from botocore.exceptions import ClientError
from typer.testing import CliRunner

from gateway.metadata.errors import SecretDecryptionFailed
from gateway.metadata.identities.credentials import CredentialFactory
from gateway.metadata.identities.sessions import SessionTokens
from gateway.metadata.keys import ROOT_ACCOUNT_ID
from gateway.metadata.sealing import SealingKey
from ops.cli.admin.cluster_gateway import read_root_credentials
from ops.cli.admin.main import admin
from ops.rotation.steps import RotationContext
from placement.metastore.interface import Range
from placement.runtime.clock import SystemClock, SystemRandomness
from tests.support.admin_callers import credentials_in
from tests.support.ldap_store import client_for


class Interrupted(Exception):
    pass


def run_secrets(directory, *words, status=0, environment=None):
    where = ["--dir", str(directory)] if directory else []
    try:
        done = CliRunner().invoke(
            admin, ["secrets", *map(str, words), *where], env=environment, catch_exceptions=False
        )
    finally:
        read_root_credentials.cache_clear()
    assert done.exit_code == status, done.output
    return done


def iter_interruptions(directory, *words):
    """Repeat a command until it ends. Yield whenever it dies with a phase done but not recorded."""
    seen, write = set[object](), RotationContext.write_record

    async def write_at_second_attempt(context, key, revision, record):
        phase = key, record and record.phase
        is_new = bool(seen) and phase not in seen
        seen.add(phase)
        if is_new:
            raise Interrupted
        await write(context, key, revision, record)

    while True:
        try:
            with patch.object(RotationContext, "write_record", write_at_second_attempt):
                run_secrets(directory, *words)
            return
        except Interrupted:
            yield


def client_at(url, service, *keys):
    return client_for(url, keys, service)


def session_keys(response):
    return credentials_in(response["Credentials"])


def is_accepted(url, keys):
    """Return whether the keys may list buckets. A server error fails the test."""
    try:
        client_at(url, "s3", *keys).list_buckets()
    except ClientError as error:
        if error.response["ResponseMetadata"]["HTTPStatusCode"] >= 500:
            raise
        return False
    return True


def forge_root_session(cluster_key, seconds=3600):
    factory = CredentialFactory(
        clock=SystemClock(), randomness=SystemRandomness(), sealing_key=SealingKey(cluster_key)
    )
    return SessionTokens(factory).issue(ROOT_ACCOUNT_ID, "", seconds)[:3]


async def find_secrets_opened_by(metastore, cluster_key):
    """Return the keys of all records in which this cluster key decrypts any value."""
    sealing_key = SealingKey(cluster_key)

    def opens(value, key):
        if isinstance(value, list):
            return any(opens(one, key) for one in value)
        owners = [key, *(key + version.to_bytes(5, "big") for version in range(1, 9))]
        for owner in owners if isinstance(value, bytes) else ():
            with suppress(SecretDecryptionFailed):
                return bool(sealing_key.open(value, owner))
        return False

    opened = set()
    for found in (await metastore.range(Range(b"\x00", b"\xff"))).kvs:
        for end in (None, -4, -8):  # a checksum may follow
            with suppress(ValueError, msgspec.DecodeError):
                if opens(msgspec.msgpack.decode(found.value[1:end]), found.key):
                    opened.add(found.key)
    return opened
