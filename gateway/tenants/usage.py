"""Tenants, and the counts of what tenants and rate limits have used."""

from typing import Final

import msgspec

from gateway.s3.message import Principal

ANONYMOUS_TENANT: Final = "(anonymous)"
"""The id and the name of the tenant of unsigned requests. No account's name has parentheses."""


class Usage(msgspec.Struct, array_like=True, gc=False):
    """The requests and bytes of one tenant, or under one rate limit, during some time.

    `requests` includes `rejected_requests`. `paced_seconds` is the time spent waiting for a
    limit, and `queued_seconds` the time that requests waited for other tenants.
    """

    requests: int = 0
    rejected_requests: int = 0
    body_bytes: int = 0
    paced_seconds: float = 0.0
    queued_seconds: float = 0.0

    def add(self, other: Usage) -> None:
        self.requests += other.requests
        self.rejected_requests += other.rejected_requests
        self.body_bytes += other.body_bytes
        self.paced_seconds += other.paced_seconds
        self.queued_seconds += other.queued_seconds


class UsageReport(msgspec.Struct, array_like=True):
    """The usage during some time, by tenant name and by the subject of each rate limit."""

    tenants: dict[str, Usage] = {}
    limits: dict[str, Usage] = {}

    def add(self, other: UsageReport) -> None:
        for totals, more in ((self.tenants, other.tenants), (self.limits, other.limits)):
            for name, usage in more.items():
                totals.setdefault(name, Usage()).add(usage)


class Tenant:
    """A tenant's state in one worker. `open_requests` counts those that are queued or running.

    The counters that every request changes are slots, which are faster than the fields of `usage`.
    """

    __slots__ = ("body_bytes", "name", "open_requests", "requests", "tenant_id", "usage")

    def __init__(self, tenant_id: str, name: str) -> None:
        self.tenant_id = tenant_id
        self.name = name
        self.open_requests = self.requests = self.body_bytes = 0
        self.usage = Usage()

    def take_usage(self) -> Usage:
        """Return the usage since the previous call."""
        usage, self.usage = self.usage, Usage()
        usage.requests, usage.body_bytes = self.requests, self.body_bytes
        self.requests = self.body_bytes = 0
        return usage


def identify_tenant(principal: Principal | None) -> tuple[str, str]:
    """Return the id and the name of a caller's tenant. A name is ACCOUNT, ACCOUNT/USER or
    ACCOUNT/role/ROLE.

    Sessions and service accounts belong to their user, role or account root.
    """
    if principal is None or not principal.access_key:
        return ANONYMOUS_TENANT, ANONYMOUS_TENANT
    tenant_id = principal.identity_id or principal.account_id
    if principal.role_arn:
        return tenant_id, f"{principal.name}/role/{principal.role_arn.rpartition('/')[2]}"
    return tenant_id, f"{principal.name}/{principal.user}" if principal.user else principal.name
