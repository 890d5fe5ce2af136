"""Converts the errors of the metadata and of the key ring to those of the admin API."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from gateway.domain.identity.iam import IamError
from gateway.kms.interface import KeyExists, KeyIdInvalid, KeyNotFound, KeyServiceError
from gateway.metadata import errors
from gateway.metadata.settings.remotes import NoSuchRemote, RemoteExists, RemoteInvalid
from ops.admin.errors import AdminError
from ops.keeper.notifications.brokers.clients import BrokerLibraryMissing

_REJECTIONS: Final[dict[type[Exception], tuple[int, str, str]]] = {
    errors.AccountInvalid: (400, "InvalidInput", "invalid_account"),
    errors.DestinationInvalid: (400, "InvalidInput", "invalid_destination"),
    BrokerLibraryMissing: (400, "InvalidInput", "invalid_destination"),
    errors.QuotaInvalid: (400, "InvalidInput", "invalid_quota"),
    KeyIdInvalid: (400, "InvalidInput", "invalid_key_id"),
    RemoteInvalid: (400, "InvalidInput", "invalid_remote"),
    errors.NoSuchAccount: (404, "NoSuchEntity", "no_such_account"),
    errors.NoSuchBucket: (404, "NoSuchEntity", "no_such_bucket"),
    errors.NoSuchDestination: (404, "NoSuchEntity", "no_such_destination"),
    KeyNotFound: (404, "NoSuchEntity", "no_such_key"),
    NoSuchRemote: (404, "NoSuchEntity", "no_such_remote"),
    errors.AccountExists: (409, "EntityAlreadyExists", "account_exists"),
    errors.DestinationExists: (409, "EntityAlreadyExists", "destination_exists"),
    KeyExists: (409, "EntityAlreadyExists", "key_exists"),
    RemoteExists: (409, "EntityAlreadyExists", "remote_exists"),
    errors.AccountInUse: (409, "DeleteConflict", "account_in_use"),
    errors.BucketBusy: (409, "ConcurrentModification", "contended"),
    errors.TooMuchContention: (409, "ConcurrentModification", "contended"),
    errors.SiteIsReadOnly: (403, "SiteIsReadOnly", "site_read_only"),
    errors.SiteError: (409, "ConcurrentModification", "contended"),
    KeyServiceError: (503, "ServiceUnavailable", "key_service_unavailable"),
}
"""The status, code and reason for each error. The first entry that matches applies."""


@contextmanager
def translate_errors(**values: str) -> Iterator[None]:
    """Raise an AdminError in place of a known error.

    Every route runs inside this. A route may nest it to add `values` that name the affected entity.
    """
    try:
        yield
    except IamError as error:
        code, status = error.code.value
        raise AdminError(status, code, error.message, "iam_rejected", **values) from error
    except tuple(_REJECTIONS) as error:
        kind = next(kind for kind in _REJECTIONS if isinstance(error, kind))
        status, code, reason = _REJECTIONS[kind]
        named = {} if reason == "contended" else values
        raise AdminError(status, code, str(error), reason, **named) from error
