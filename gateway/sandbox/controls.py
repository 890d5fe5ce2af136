"""The requests that control a sandbox: `PUT /?sandbox=NAME` with a JSON body, signed by root.

They are additional operations of the sandbox's gateway, which authenticates them as usual.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Any, Final, TypeVar

import msgspec

from gateway.access.authorization import access_denied
from gateway.app import Gateway
from gateway.context import Context
from gateway.http.message import Application
from gateway.metrics import RequestCounts
from gateway.operation import Operation, ResourceKind, RouteMatch, get_principal
from gateway.s3.errors import invalid_value
from gateway.s3.message import S3Request, S3Response
from gateway.sandbox.faults import FaultInjector, FaultRule
from gateway.sandbox.resets import BucketResetter

_BODY_SIZE_BYTES_MAX: Final = 16 << 10
_Arguments = TypeVar("_Arguments")


class _NoArguments(msgspec.Struct, forbid_unknown_fields=True):
    """The body of a sandbox control request that takes no arguments."""


class _BucketArguments(msgspec.Struct, forbid_unknown_fields=True):
    bucket: str


class _ControlHandlers:
    """Handles requests to inject faults and reset buckets. Each handler returns a JSON value."""

    def __init__(self, injector: FaultInjector, resets: BucketResetter) -> None:
        self._injector = injector
        self._resets = resets
        self._resetting = asyncio.Lock()

    def operations(self) -> list[Operation]:
        resets = self._resets
        return [
            _build_control_operation("add-fault", FaultRule, self._add_fault),
            _build_control_operation("list-faults", _NoArguments, self._list_faults),
            _build_control_operation("clear-faults", _NoArguments, self._clear_faults),
            _build_control_operation("exists", _BucketArguments, self._check_bucket_exists),
            _build_control_operation(
                "snapshot", _BucketArguments, partial(self._run_exclusively, resets.take_snapshot)
            ),
            _build_control_operation(
                "reset", _BucketArguments, partial(self._run_exclusively, resets.reset)
            ),
            _build_control_operation(
                "remove", _BucketArguments, partial(self._run_exclusively, resets.remove_bucket)
            ),
        ]

    async def _add_fault(self, rule: FaultRule) -> object:
        return {"id": self._injector.add(rule)}

    async def _list_faults(self, _: object) -> object:
        faults = self._injector.faults.items()
        return {"faults": [{"id": n, "fired": f.fired, "rule": f.rule} for n, f in faults]}

    async def _clear_faults(self, arguments: object) -> object:
        final_counts = await self._list_faults(arguments)
        self._injector.clear()
        return final_counts

    async def _check_bucket_exists(self, arguments: _BucketArguments) -> object:
        return {"exists": await self._resets.has_bucket(arguments.bucket)}

    async def _run_exclusively(
        self, action: Callable[[str], Awaitable[None]], arguments: _BucketArguments
    ) -> object:
        async def run() -> None:
            async with self._resetting:
                await action(arguments.bucket)

        await asyncio.shield(run())  # a client that disconnects must not leave half a bucket
        return {}


def _build_control_operation(
    name: str, kind: type[_Arguments], handle: Callable[[_Arguments], Awaitable[Any]]
) -> Operation:
    async def respond(_: Context, request: S3Request) -> S3Response:
        principal = get_principal(request)
        if not principal.is_root or principal.session is not None:
            raise access_denied()
        try:
            arguments = msgspec.json.decode(request.document or b"{}", type=kind)
        except (msgspec.DecodeError, UnicodeDecodeError) as error:
            raise invalid_value(f"The body of {name} is not valid: {error}") from None
        body = msgspec.json.encode(await handle(arguments))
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
    domains: Sequence[str],
    counts: RequestCounts,
) -> Application:
    """Return a gateway with fault injection, which also serves the sandbox's control requests."""
    injector = FaultInjector(operations, domains)
    controls = _ControlHandlers(injector, BucketResetter(context.metadata)).operations()
    gateway = Gateway(context, (*operations, *controls), domains=domains, counts=counts)
    return partial(injector.handle, gateway)
