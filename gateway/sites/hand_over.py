"""Ends a planned switch that has not finished in time. Only the standby knows that this is safe."""

from gateway.metadata.sites.roles import SiteEntry, SiteRoles
from gateway.sites.client import SiteClient
from gateway.sites.messages import Resume

HAND_OVER_SECONDS = 60.0
"""The longest time for which a planned switch keeps both sites from accepting writes."""


async def cancel_hand_over(roles: SiteRoles, standby: SiteEntry, client: SiteClient) -> None:
    """Make any running promotion fail, and then let the primary write again. Raises SiteError."""
    await roles.save(standby, standby.record)
    await client.call(Resume(), int)
