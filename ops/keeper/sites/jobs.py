"""Declares the jobs of a paired site. They sleep while the store has no peer."""

import logging

from msgspec.structs import replace

from gateway.context import Context
from gateway.kms.ring import KeyRing
from gateway.metadata import keys
from gateway.metadata.errors import SiteError
from gateway.metadata.sites.journal import DELETE_JOURNAL
from gateway.metadata.sites.offsite import OffsiteMode, read_offsite
from gateway.metadata.sites.records import Position, SiteRole, StandbyProgress
from gateway.metadata.sites.roles import SiteEntry, progress_write
from gateway.metadata.transactions.space_reserve import USE_RESERVE
from gateway.sites.client import SiteClient, connect_to_peer
from gateway.sites.hand_over import HAND_OVER_SECONDS, cancel_hand_over
from gateway.sites.messages import GetProgress
from ops.keeper.framework.job import Job
from ops.keeper.job_status import SiteStatus
from ops.keeper.sites.follower import Follower
from ops.keeper.sites.journal_writer import JournalWriter
from ops.keeper.sites.local import LocalSite
from ops.keeper.sites.status import describe_site
from placement.metastore.interface import Operation, Put, Txn, key_unchanged_condition
from placement.metastore.pages import has_keys

FOLLOW_SECONDS = 0.5
REPORT_SECONDS = 1.0
JOURNAL_SECONDS = 5.0
ABANDONED_SECONDS = HAND_OVER_SECONDS + 5
"""A switch that lasts this long has lost the process that ran it."""

log = logging.getLogger("ostraka.site")


class SiteJobs:
    """The state that the jobs of a paired site keep between their steps."""

    def __init__(self, context: Context, ring: KeyRing) -> None:
        self._context = context
        self._metadata = context.metadata
        self._roles = context.metadata.site_roles
        self._ring = ring
        self._journal = JournalWriter(context.metadata.metastore, context.randomness)
        self._follower: Follower | None = None
        self._reporter: tuple[int, SiteClient] | None = None
        self._switch_began_at: float | None = None
        self._status: SiteStatus | None = None

    def declare(self) -> list[Job]:
        fence = self._metadata.site_fence
        return [
            Job(
                "site",
                self._report,
                REPORT_SECONDS,
                rest_factor=0.0,
                is_idle=lambda _: not (fence.is_paired or self._status),
                drop=self._close_reporter,
                status=lambda: self._status or SiteStatus(),
            ),
            Job(
                "site-journal",
                self._save_changes,
                JOURNAL_SECONDS,
                is_idle=lambda _: not (fence.is_paired or fence.has_offsite),
                election="site",
            ),
            Job(
                "standby",
                self._follow,
                FOLLOW_SECONDS,
                rest_factor=0.0,
                is_idle=lambda _: not (fence.seems_read_only or self._follower),
                election="site",
                drop=self._stop_following,
            ),
        ]

    async def _report(self) -> None:
        site = await self._roles.read()
        if site and site.state.role is not SiteRole.STANDBY and not site.record.invitation_ends_ms:
            self._status = self._status or await describe_site(self._metadata, site)
            await self._poll_standby(site)
            site = await self._roles.read()
        self._status = site and await describe_site(self._metadata, site)

    async def _poll_standby(self, site: SiteEntry) -> None:
        """Save the standby's progress, or step down if it has been promoted."""
        if self._reporter is None or self._reporter[0] != site.mod_revision:
            await self._close_reporter()
            self._reporter = site.mod_revision, self._connect(site)
        client = self._reporter[1]
        try:
            progress = await client.call(GetProgress(), StandbyProgress)
            assert client.peer is not None
            if await self._roles.yield_to(site, client.peer):
                return
        except SiteError as error:
            progress = replace(site.progress, peer_error=str(error))
        if progress != site.progress:
            await self._write(site, progress_write(progress))

    async def _close_reporter(self) -> None:
        if self._reporter is not None:
            self._reporter[1].close()
        self._reporter = None

    async def _save_changes(self) -> bool:
        site = await self._roles.read()
        if site is None or site.state.role is not SiteRole.STANDBY:
            confirmed = {keys.SITE: site.progress.checkpoint.position} if site else {}
            offsite = await read_offsite(self._metadata.metastore)
            if offsite and offsite.record.mode is OffsiteMode.COPYING:
                confirmed[keys.OFFSITE] = offsite.progress.checkpoint.position
            return bool(confirmed) and await self._journal.step(confirmed)
        if site.progress.checkpoint.own_changes is not None:
            return await self._journal.step({keys.SITE: Position()})
        if await has_keys(self._metadata.metastore, keys.SITE_JOURNAL):
            await self._write(site, DELETE_JOURNAL)
        return False

    async def _follow(self) -> bool:
        follower = self._follower
        if follower is not None and not follower.has_ended and await follower.site.is_in_term():
            try:
                await self._cancel_abandoned_switch(follower.client)
                return await follower.step()
            except SiteError as error:
                log.info("the copy from the primary is interrupted: %s", error)
                return False
        await self._stop_following()
        site = await self._roles.read()
        if site is None or site.state.role is not SiteRole.STANDBY:
            return False
        term = await self._write(site, Put(keys.STANDBY_TERM, b""), USE_RESERVE)
        if term and (site := await self._roles.read()):  # now no other keeper saves its progress
            local, region = LocalSite(self._context, term), site.record.region
            self._follower = Follower(local, self._connect(site), self._ring, site.progress, region)
        return True

    async def _cancel_abandoned_switch(self, client: SiteClient) -> None:
        now = self._context.clock.monotonic()
        if client.peer is None or client.peer.role is not SiteRole.HANDING_OVER:
            self._switch_began_at = None
        elif self._switch_began_at is None:
            self._switch_began_at = now
        elif now - self._switch_began_at > ABANDONED_SECONDS:
            site = await self._roles.read()
            if site is not None and site.state.role is SiteRole.STANDBY:
                log.warning("a switch of sites was interrupted; the primary may write again")
                await cancel_hand_over(self._roles, site, client)

    async def _stop_following(self) -> None:
        follower, self._follower = self._follower, None
        if follower is not None:
            await follower.close()

    def _connect(self, site: SiteEntry) -> SiteClient:
        return connect_to_peer(self._roles, site, self._context.clock, self._context.randomness)

    async def _write(self, site: SiteEntry, *writes: Operation) -> int:
        """Write unless the site's record has changed. Return the revision, or else 0."""
        unchanged = key_unchanged_condition(keys.SITE, site.mod_revision)
        result = await self._metadata.metastore.txn(Txn((unchanged,), writes))
        return result.revision if result.succeeded else 0
