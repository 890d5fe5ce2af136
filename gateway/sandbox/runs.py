"""Keeps apart the test runs that attach to one sandbox, and removes what they leave behind.

Each run has an account, and keeps one request open. A closed connection shows that the run was
killed. Unlike a heartbeat, this also works while a debugger has stopped the run.
"""

import logging
from dataclasses import dataclass
from typing import Final, NoReturn

from gateway.context import Context
from gateway.http.message import ClientConnection
from gateway.metadata.errors import AccountInUse, NoSuchAccount
from gateway.s3.errors import ClientDisconnected, S3Error
from gateway.sandbox.faults import FaultInjector, FaultOwner
from gateway.sandbox.resets import BucketResetter
from placement.runtime.stages import require_task

_POLL_SECONDS: Final = 1.0

log = logging.getLogger("ostraka.sandbox")


@dataclass(slots=True)
class AttachedRun:
    """A test process. It sends the secret `token` in the request that it keeps open."""

    owner: FaultOwner
    token: str
    connection: ClientConnection | None = None


class AttachedRuns:
    """The runs of a sandbox. `attach` and `detach` must not overlap with each other or a reset."""

    def __init__(self, context: Context, injector: FaultInjector, resets: BucketResetter) -> None:
        self._context = context
        self._injector = injector
        self._resets = resets
        self.by_access_key: dict[str, AttachedRun] = {}

    async def attach(self) -> dict[str, str]:
        """Clean up after killed runs, and return the keys of a new account."""
        for run in list(self.by_access_key.values()):
            if run.connection is not None and run.connection.has_client_closed():
                await self.detach(run.owner)
        context = self._context
        run_id, token = (context.randomness.token(size).hex() for size in (4, 16))
        account = await context.metadata.accounts.create(f"tests-{run_id}")
        owner = FaultOwner(account.record.account_id, account.access_key)
        self.by_access_key[account.access_key] = AttachedRun(owner, token)
        return {
            "id": run_id,
            "token": token,
            "access_key": account.access_key,
            "secret_key": account.secret_key,
            "region": context.region,
        }

    async def hold(self, token: str, connection: ClientConnection | None) -> NoReturn:
        """Keep a run's request open until its client leaves. Raises ClientDisconnected."""
        run = next((each for each in self.by_access_key.values() if each.token == token), None)
        if run is not None and connection is not None:
            run.connection = connection
            await require_task()
            while not (connection.has_client_closed() or self._context.stopping.is_set()):
                await self._context.clock.sleep(_POLL_SECONDS)
        raise ClientDisconnected

    async def detach(self, owner: FaultOwner) -> None:
        """Remove a run's faults and buckets, and its account unless that has users or roles."""
        self._injector.clear(owner)
        for name in await self._resets.list_buckets(owner.account_id):
            try:
                await self._resets.remove_bucket(name)
            except S3Error as error:  # a bucket with history must not block every later run
                log.warning("bucket %s of a finished test run is not removed: %s", name, error)
        try:
            await self._context.metadata.accounts.delete(owner.account_id)
        except (AccountInUse, NoSuchAccount) as error:
            log.info("the account of a finished test run is not removed: %s", error)
        self.by_access_key.pop(owner.access_key, None)
