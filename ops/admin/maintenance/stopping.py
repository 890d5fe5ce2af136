"""Answers whether machines may stop, and confirms a yes for as long as observations can lag."""

import asyncio
import math
from collections.abc import Awaitable, Callable, Sequence
from typing import Final

import msgspec

from ops.admin.errors import AdminError
from ops.health.inputs import HealthInputs, LocalMetadata
from ops.health.stopping.evidence import gather_stop_evidence
from ops.health.stopping.verdict import StopVerdict, judge_stop
from ops.text.units import join_truncated_names
from placement.runtime.clock import Clock

SETTLED_SECONDS_MIN: Final = 4.0
"""How long the checks before a stop must keep passing. The keeper's published state lags by up to
two seconds, and the gateways poll the nodes every second.
"""
POLL_SECONDS: Final = 1.0
_CONFIRMING_MESSAGE: Final = "confirming that the cluster has settled"
_NAMES_SHOWN_MAX: Final = 20


class StopAnswer(msgspec.Struct, frozen=True, kw_only=True):
    """Whether all of `machines` may stop now without failing a request."""

    machines: list[str]
    ok: bool
    reason: str = ""
    may_change: bool = False
    """Whether the answer can become yes without a change of the layout."""


class DebouncedSafetyCheck:
    """Reports a restart step as safe only once its check has passed for `SETTLED_SECONDS_MIN`."""

    def __init__(
        self,
        evaluate: Callable[[], Awaitable[str]],
        clock: Clock,
        on_new_reason: Callable[[str], None] = lambda _: None,
    ) -> None:
        self._evaluate = evaluate
        self._clock = clock
        self._on_new_reason = on_new_reason
        self._last_reason = ""
        self._approved_at = math.inf

    async def reason_to_wait(self) -> str:
        began = self._clock.monotonic()
        if reason := await self._evaluate():
            if reason != self._last_reason:
                self._on_new_reason(reason)
            self._approved_at, self._last_reason = math.inf, reason
            return reason
        self._approved_at = min(self._approved_at, self._clock.monotonic())
        return "" if began - self._approved_at >= SETTLED_SECONDS_MIN else _CONFIRMING_MESSAGE


async def answer_ok_to_stop(
    observe: Callable[[], Awaitable[HealthInputs]], clock: Clock, machines: Sequence[str]
) -> StopAnswer:
    """Return no at once, or yes after confirming it. Raises AdminError for an unknown name."""
    verdict = StopVerdict()

    async def evaluate() -> str:
        nonlocal verdict
        verdict = await asyncio.to_thread(_judge, await observe(), machines)
        return verdict.lasting_reason or verdict.reason_to_wait

    check = DebouncedSafetyCheck(evaluate, clock)
    while (reason := await check.reason_to_wait()) and verdict.is_safe:
        await clock.sleep(POLL_SECONDS)
    may_change = not (verdict.is_safe or verdict.lasting_reason)
    return StopAnswer(
        machines=list(machines), ok=verdict.is_safe, reason=reason, may_change=may_change
    )


def _judge(inputs: HealthInputs, machines: Sequence[str]) -> StopVerdict:
    if isinstance(inputs.metadata, LocalMetadata):
        return StopVerdict(lasting_reason="the whole store runs on one machine")
    if not inputs.is_metadata_readable:
        return StopVerdict("the metadata cannot be read")
    evidence = gather_stop_evidence(inputs)
    if unknown := set(machines) - evidence.names:
        known = join_truncated_names(sorted(evidence.machines), _NAMES_SHOWN_MAX)
        message = (
            f"{min(unknown)!r} is not known to have drives or to run a member of etcd."
            f" These machines are: {known}."
        )
        raise AdminError(404, "NoSuchMachine", message, "unknown_machine", name=min(unknown))
    return judge_stop(evidence, machines)
