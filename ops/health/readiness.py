"""Decides whether a load balancer should send clients to one gateway.

Readiness is narrower than health on purpose. A full etcd, full drives or unreadable objects affect every gateway
alike, and removing all gateways would also stop the reads and deletes that still work.
"""

from collections.abc import Mapping

from ops.health.system_rules import SIGNATURE_SKEW_SECONDS_MAX


def why_drives_are_unready(reached: int, drives: int, parity: int) -> str:
    """Return why a gateway that reaches only this many drives cannot serve clients, or "" if it can."""
    if reached > parity:
        return ""
    return (
        f"{reached} of {drives} drives are online, but {parity + 1} are needed: see `ostraka "
        "admin status`"
    )


def why_clock_is_unready(offsets: Mapping[str, float]) -> str:
    """Return why the gateway's own clock makes it reject correctly signed requests, or "".

    `offsets` includes the gateway's machine. Only a majority of machines can prove the gateway's clock wrong.
    """
    ahead = sum(offset > SIGNATURE_SKEW_SECONDS_MAX for offset in offsets.values())
    behind = sum(offset < -SIGNATURE_SKEW_SECONDS_MAX for offset in offsets.values())
    if 2 * max(ahead, behind) <= len(offsets):
        return ""
    return "this machine's clock is more than 15 minutes off, so signatures are rejected: set the clock"
