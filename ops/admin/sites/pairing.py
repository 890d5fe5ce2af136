"""Pairs a primary site with a standby, and separates them."""

import base64
from contextlib import closing
from typing import Final

import msgspec
from msgspec.structs import replace

from gateway.metadata import keys
from gateway.metadata.errors import SiteError
from gateway.metadata.limit_changes import change_settings
from gateway.metadata.limit_records import StoreSettings
from gateway.metadata.records import encode
from gateway.metadata.settings.remotes import normalize_store_url
from gateway.metadata.sites.journal import new_journal_writes, read_journal
from gateway.metadata.sites.offsite import read_offsite
from gateway.metadata.sites.records import (
    Checkpoint,
    ComparisonRequest,
    Divergence,
    SiteRecord,
    SiteRole,
    SiteState,
    StandbyProgress,
)
from gateway.metadata.sites.roles import SiteEntry, progress_write
from gateway.sites.channel import SECRET_SIZE_BYTES, KeyExchange
from gateway.sites.client import SiteClient
from gateway.sites.messages import Join
from ops.admin.errors import AdminError, invalid_input
from ops.config.process_settings import ProcessSettings
from ops.store.clients import Clients
from placement.cluster_map import NEWEST_FORMAT
from placement.metastore.interface import Put, Txn
from placement.metastore.pages import has_keys

INVITATION_SECONDS = 3600
KEEP_SECONDS_DEFAULT: Final = 7 * 86_400
_TOKEN_PREFIX: Final = "ostraka-site-"  # noqa: S105
_FIRST_COPY: Final = StandbyProgress(
    checkpoint=Checkpoint(resync_key=keys.ACCOUNTS), is_first_copy=True
)


class Invitation(msgspec.Struct, frozen=True):
    """A token with which one standby can join until `expires_ms`."""

    token: str
    expires_ms: int


def refusal(message: str, reason: str) -> AdminError:
    return AdminError(409, "InvalidSiteState", message, reason)


async def require_site(clients: Clients) -> SiteEntry:
    if (site := await clients.metadata.site_roles.read()) is None:
        message = "This store has no other site. Pair one with `ostraka admin site invite`."
        raise refusal(message, "site_unpaired")
    return site


async def invite(clients: Clients, address: str, region: str, *, replaces: bool) -> Invitation:
    """Make this store a primary that waits for a standby."""
    roles, address = clients.metadata.site_roles, normalize_store_url(address)
    await require_finished_upgrade(clients)
    await _require_no_restore(clients)
    site, secret = await roles.read(), clients.randomness.token(SECRET_SIZE_BYTES)
    if site is not None and site.state.role is not SiteRole.PRIMARY:
        raise refusal("This site is not the primary, so it cannot invite another.", "site_standby")
    if site is not None and not site.record.invitation_ends_ms and not replaces:
        message = f"{site.record.peer_address} is the standby. To disconnect it, add --replace."
        raise refusal(message, "site_paired")
    expires_ms = clients.clock.machine_ms() + round(1000 * INVITATION_SECONDS)
    state = SiteState(site_id=clients.randomness.token(8), role=SiteRole.PRIMARY, address=address)
    record = SiteRecord(
        state=state, secret=roles.seal_secret(secret), region=region, invitation_ends_ms=expires_ms
    )
    journal = await read_journal(clients.metastore)
    writes = () if journal.stored else new_journal_writes(journal, clients.randomness.token(8))
    await roles.save(site, record, progress_write(_FIRST_COPY), *writes)
    token = base64.urlsafe_b64encode(msgspec.msgpack.encode((address, secret))).decode()
    return Invitation(_TOKEN_PREFIX + token.rstrip("="), expires_ms)


async def join(
    clients: Clients, settings: ProcessSettings, token: str, address: str, *, replaces: bool
) -> None:
    """Make this store the standby of the site that has issued the token."""
    roles, (primary, invitation) = clients.metadata.site_roles, _parse_token(token)
    await require_finished_upgrade(clients)
    await _require_no_restore(clients)
    site, address = await roles.read(), normalize_store_url(address)
    checked_at = (await read_journal(clients.metastore)).present
    if (site is not None or await has_contents(clients)) and not replaces:
        message = (
            "This store has buckets, users or another site already. With --replace, the primary's"
            " take their place, and objects that only this store has move to a bucket of kept writes."
        )
        raise refusal(message, "site_not_empty")
    if address == primary:
        raise invalid_input(
            "--address must name this site, not the primary.", "invalid_site_address"
        )
    site_id = site.state.site_id if site else clients.randomness.token(8)
    state = SiteState(site_id=site_id, role=SiteRole.STANDBY, address=address)
    exchange = KeyExchange(clients.randomness)
    region = None if settings.any_region else settings.region
    query = Join(exchange.public_key, region, settings.encryption.at_rest)
    with closing(
        SiteClient(primary, invitation, state, clients.clock, clients.randomness)
    ) as client:
        try:
            secret = exchange.derive_secret(invitation, await client.call(query, bytes))
        except SiteError as error:
            raise refusal(f"Cannot join {primary}: {error}.", "site_refused") from error
    record = SiteRecord(
        state=state, secret=roles.seal_secret(secret), region=settings.region, peer_address=primary
    )
    await change_settings(clients.metadata, _with_default_history)
    if site is not None and site.state.role is SiteRole.STANDBY:
        # The primary may be another store, for which the earlier time means nothing.
        await roles.save(site, record, progress_write(replace(site.progress, complete_ms=0)))
        return
    # Even an empty store may take a write until the record is saved.
    own_revision = 0 if replaces else checked_at
    divergence = Divergence(salt=clients.randomness.token(8), own_revision=own_revision)
    await roles.save(site, record, progress_write(replace(_FIRST_COPY, divergence=divergence)))


async def request_comparison(clients: Clients, *, reads_all_data: bool) -> None:
    """Have the standby's keeper start a comparison."""
    if (await require_site(clients)).state.role is not SiteRole.STANDBY:
        raise refusal("Run the comparison at the standby site.", "site_primary")
    request = ComparisonRequest(token=clients.randomness.token(8), reads_all_data=reads_all_data)
    await clients.metastore.txn(Txn((), (Put(keys.COMPARISON_REQUEST, encode(request)),)))


def _with_default_history(settings: StoreSettings) -> StoreSettings:
    is_chosen = settings.default_keep_seconds is not None
    return settings if is_chosen else replace(settings, default_keep_seconds=KEEP_SECONDS_DEFAULT)


def _parse_token(token: str) -> tuple[str, bytes]:
    try:
        packed = base64.urlsafe_b64decode(token.strip().removeprefix(_TOKEN_PREFIX) + "==")
        address, secret = msgspec.msgpack.decode(packed, type=tuple[str, bytes])
    except ValueError, msgspec.DecodeError:
        message = "The token is not valid. Copy all of it from `ostraka admin site invite`."
        raise invalid_input(message, "invalid_site_token") from None
    return normalize_store_url(address), secret


async def _require_no_restore(clients: Clients) -> None:
    if (offsite := await read_offsite(clients.metastore)) and offsite.record.mode.is_read_only:
        raise refusal("This store's restore is not finished.", "offsite_restoring")


async def has_contents(clients: Clients) -> bool:
    entities = keys.identity(keys.ROOT_ACCOUNT_ID, "")
    service_accounts = keys.service_accounts_prefix(keys.ROOT_ACCOUNT_ID, None)
    for prefix in (
        *(keys.OWNED_BUCKETS, entities, service_accounts),
        *(keys.LDAP_SETTINGS, keys.REMOTES, keys.DESTINATIONS),
    ):
        if await has_keys(clients.metastore, prefix):
            return True
    return len(await clients.metadata.accounts.list()) > 1


async def require_finished_upgrade(
    clients: Clients, feature: str = "a standby site or an offsite copy"
) -> None:
    await clients.topology.refresh()
    if clients.topology.map.stored_format < NEWEST_FORMAT:
        message = (
            f"An earlier release would ignore {feature}. Run `ostraka admin upgrade finish` first."
        )
        raise AdminError(409, "UpgradeIncomplete", message, "upgrade_unfinished")
