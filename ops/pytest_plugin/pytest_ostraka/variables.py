"""Keeps the AWS_* variables pointing at a sandbox from one test to the next."""

import contextlib
import os
import sys
from collections.abc import Iterator, Mapping
from typing import Any
from urllib.parse import urlsplit

_OVERRIDING_PREFIXES = (
    *("AWS_ENDPOINT", "AWS_S3_ENDPOINT", "AWS_IGNORE_CONFIGURED_ENDPOINT_URLS", "AWS_USE_"),
    *("AWS_PROFILE", "AWS_DEFAULT_PROFILE", "AWS_ACCOUNT_ID", "AWS_CREDENTIAL_"),
    *("AWS_SESSION_TOKEN", "AWS_SECURITY_TOKEN", "AWS_ACCESS_KEY", "AWS_SECRET_KEY"),
    *("AWS_ROLE_", "AWS_WEB_IDENTITY_", "AWS_CONTAINER_"),
)
_ENDPOINT = "AWS_ENDPOINT_URL"


def build_client_variables(
    environ: Mapping[str, str], endpoint: str, access_key: str, secret_key: str, region: str
) -> dict[str, str | None]:
    """Return the changes that `ostraka sandbox` would make to `environ`. None is unset.

    The plugin cannot import the program's code, so a test compares the two results.
    """
    changes: dict[str, str | None] = {
        name: None for name in environ if name.startswith(_OVERRIDING_PREFIXES)
    }
    changes |= {
        _ENDPOINT: endpoint,
        "AWS_ACCESS_KEY_ID": access_key,
        "AWS_SECRET_ACCESS_KEY": secret_key,
        "AWS_REGION": region,
        "AWS_DEFAULT_REGION": region,
        "AWS_CONFIG_FILE": os.devnull,
        "AWS_SHARED_CREDENTIALS_FILE": os.devnull,
        "AWS_EC2_METADATA_DISABLED": "true",
    }
    bypassed = environ.get("no_proxy") or environ.get("NO_PROXY")
    if bypassed != "*" and any(name.lower() in ("http_proxy", "all_proxy") for name in environ):
        hosts = ",".join(filter(None, (bypassed, urlsplit(endpoint).hostname)))
        changes |= {"no_proxy": hosts, "NO_PROXY": hosts}
    return changes


def limit_to_services(
    changes: Mapping[str, str | None], services: list[str]
) -> Mapping[str, str | None]:
    """Return changes that set only the endpoints of `services`, or all if there are none."""
    if not services:
        return changes
    others = {name: value for name, value in changes.items() if not name.startswith(_ENDPOINT)}
    return others | {f"{_ENDPOINT}_{each.upper()}": changes[_ENDPOINT] for each in services}


def replace_boto3_session(session: object) -> object:
    """Set boto3's default session, if boto3 is loaded, and return the previous one.

    The session behind `boto3.client` remembers the profile and keys that it first found.
    """
    boto3: Any = sys.modules.get("boto3")
    if boto3 is None:
        return None
    previous, boto3.DEFAULT_SESSION = boto3.DEFAULT_SESSION, session
    return previous


class AwsEnvironment:
    """The values that the AWS_* environment variables must have between tests. None is unset.

    Undoing a patch that is older than the sandbox brings back the user's real endpoint and keys, so
    setting the variables once is not enough.
    """

    def __init__(self) -> None:
        self._sandbox: Mapping[str, str | None] = {}
        self._overrides: dict[object, dict[str, str | None]] = {}

    @contextlib.contextmanager
    def use_sandbox(self, sandbox: Mapping[str, str | None]) -> Iterator[None]:
        """Use a sandbox's values during the block, and restore the earlier values afterward."""
        self._sandbox = sandbox
        earlier, earlier_session = self._read(), replace_boto3_session(None)
        try:
            self.apply()
            yield
        finally:
            self._sandbox = {}
            self._overrides.clear()
            set_environment(earlier)
            replace_boto3_session(earlier_session)

    @contextlib.contextmanager
    def record_overrides(self, fixture: object) -> Iterator[None]:
        """Keep the changes that a fixture makes during the block, until `drop_overrides`."""
        earlier = self._read()
        try:
            yield
        finally:
            earlier = earlier or dict(self._sandbox)  # the fixture may have started the sandbox
            self._overrides[fixture] = {
                name: value for name, value in self._read().items() if value != earlier[name]
            }

    def drop_overrides(self, fixture: object) -> None:
        if self._overrides.pop(fixture, None) is not None:
            self.apply()

    def apply(self) -> None:
        """Point the AWS_* variables at the sandbox, except those an active fixture overrides."""
        wanted = dict(self._sandbox)
        for changes in self._overrides.values():
            wanted |= changes
        set_environment(wanted)

    def _read(self) -> dict[str, str | None]:
        return {name: os.environ.get(name) for name in self._sandbox}


def set_environment(values: Mapping[str, str | None]) -> None:
    for name, value in values.items():
        if value is None:
            os.environ.pop(name, None)
        else:
            os.environ[name] = value
