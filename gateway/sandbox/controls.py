"""The requests that control a sandbox: `PUT /?sandbox=NAME` with a JSON body, signed by root.

They are additional operations of the sandbox's gateway, which authenticates them as usual. An attached
run may sign them too. Only `identify` and `hold` are unsigned.
"""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Any, Final, TypeVar

import msgspec

from gateway.access.authorization import access_denied
from gateway.app import Gateway
from gateway.context import Context
from gateway.domain.encryption import DEFAULT_KMS_KEY, EncryptionError, parse_key_id
from gateway.http.message import Application, HttpRequest
from gateway.kms.interface import KeyExists, KeyIdInvalid
from gateway.kms.ring import KeyRing
from gateway.metrics import RequestCounts
from gateway.operation import Operation, ResourceKind, RouteMatch, get_principal
from gateway.s3.errors import invalid_value
from gateway.s3.message import S3Request, S3Response
from gateway.sandbox.faults import FaultInjector, FaultOwner, FaultRule
from gateway.sandbox.resets import BucketResetter
from gateway.sandbox.runs import AttachedRuns

_BODY_SIZE_BYTES_MAX: Final = 16 << 10
_Arguments = TypeVar("_Arguments")


class _NoArguments(msgspec.Struct, forbid_unknown_fields=True):
    """The body of a sandbox control request that takes no arguments."""


class _BucketArguments(msgspec.Struct, forbid_unknown_fields=True):
    bucket: str


class _KeyArguments(msgspec.Struct, forbid_unknown_fields=True):
    key: str


class _ControlHandlers:
    """Handles control requests. A handler gets the calling run (None for root), and returns JSON."""

    def __init__(
        self, injector: FaultInjector, resets: BucketResetter, runs: AttachedRuns, keys: KeyRing
    ) -> None:
        self._injector = injector
        self._resets = resets
        self._runs = runs
        self._keys = keys
        self._resetting = asyncio.Lock()

    def operations(self) -> list[Operation]:
        resets, build = self._resets, self._build_operation
        return [
            build("add-fault", FaultRule, self._add_fault),
            build("list-faults", _NoArguments, self._list_faults),
            build("clear-faults", _NoArguments, self._clear_faults),
            build("exists", _BucketArguments, self._check_bucket_exists),
            build("snapshot", _BucketArguments, partial(self._change_bucket, resets.take_snapshot)),
            build("reset", _BucketArguments, partial(self._change_bucket, resets.reset)),
            build("remove", _BucketArguments, partial(self._change_bucket, resets.remove_bucket)),
            build("create-key", _KeyArguments, self._create_key),
            build("attach", _NoArguments, lambda *_: self._run_exclusively(self._runs.attach)),
            build("detach", _NoArguments, self._detach),
        ]

    async def _add_fault(self, rule: FaultRule, caller: FaultOwner | None) -> object:
        return {"id": self._injector.add(rule, caller)}

    async def _list_faults(self, _: object, caller: FaultOwner | None) -> object:
        faults = self._injector.select(caller).items()
        return {"faults": [{"id": n, "fired": f.fired, "rule": f.rule} for n, f in faults]}

    async def _clear_faults(self, arguments: object, caller: FaultOwner | None) -> object:
        final_counts = await self._list_faults(arguments, caller)
        self._injector.clear(caller)
        return final_counts

    async def _check_bucket_exists(self, arguments: _BucketArguments, _: object) -> object:
        return {"exists": await self._resets.has_bucket(arguments.bucket)}

    async def _create_key(self, arguments: _KeyArguments, _: object) -> object:
        try:
            with contextlib.suppress(KeyExists):  # all runs share the master keys
                await self._keys.create(parse_key_id(arguments.key))
        except (EncryptionError, KeyIdInvalid) as error:
            raise invalid_value(str(error)) from None
        return {}

    async def _detach(self, _: object, caller: FaultOwner | None) -> object:
        if caller is None:
            raise invalid_value("Root cannot detach. Sign with the key that attach returned.")
        return await self._run_exclusively(partial(self._runs.detach, caller))

    async def _change_bucket(
        self,
        action: Callable[[str], Awaitable[None]],
        arguments: _BucketArguments,
        caller: FaultOwner | None,
    ) -> object:
        if caller and await self._resets.find_owner(arguments.bucket) not in (
            "",
            caller.account_id,
        ):
            raise access_denied()
        return await self._run_exclusively(partial(action, arguments.bucket))

    async def _run_exclusively(self, action: Callable[[], Awaitable[object]]) -> object:
        async def run() -> object:
            async with self._resetting:
                return await action() or {}

        return await asyncio.shield(run())  # a client that disconnects must not leave half a bucket

    def _build_operation(
        self,
        name: str,
        kind: type[_Arguments],
        handle: Callable[[_Arguments, FaultOwner | None], Awaitable[Any]],
    ) -> Operation:
        async def respond(_: Context, request: S3Request) -> S3Response:
            principal = get_principal(request)
            run = self._runs.by_access_key.get(principal.access_key)
            if not (principal.is_root or run) or principal.session is not None:
                raise access_denied()
            try:
                arguments = msgspec.json.decode(request.document or b"{}", type=kind)
            except (msgspec.DecodeError, UnicodeDecodeError) as error:
                raise invalid_value(f"The body of {name} is not valid: {error}") from None
            body = msgspec.json.encode(await handle(arguments, run.owner if run else None))
            return S3Response(200, [("Content-Type", "application/json")], body)

        return Operation(
            name="Sandbox" + name.title().replace("-", ""),
            match=RouteMatch("PUT", ResourceKind.SERVICE, (f"sandbox={name}",)),
            permission="ostraka:ControlSandbox",
            handle=respond,
            document_limit_bytes=_BODY_SIZE_BYTES_MAX,
        )


def build_sandbox_application(
    context: Context,
    operations: Sequence[Operation],
    *,
    keys: KeyRing,
    domains: Sequence[str],
    counts: RequestCounts,
) -> Application:
    """Return a gateway with fault injection, which also serves the sandbox's control requests."""
    keys.automatic_key_ids |= {DEFAULT_KMS_KEY, f"alias/{DEFAULT_KMS_KEY}"}
    resets = BucketResetter(context.metadata)
    injector = FaultInjector(operations, domains, resets.find_owner, lambda: context.dialect)
    runs = AttachedRuns(context, injector, resets)
    controls = _ControlHandlers(injector, resets, runs, keys).operations()
    gateway = Gateway(context, (*operations, *controls), domains=domains, counts=counts)

    async def handle(http: HttpRequest) -> S3Response:
        if http.target == b"/?sandbox=identify":
            return S3Response(200, [("x-ostraka-sandbox", "true")])
        if http.target == b"/?sandbox=hold":
            await runs.hold(http.headers.get("x-ostraka-run", ""), http.connection)
        return await injector.handle(gateway, http)

    return handle
