"""Admin routes for a pair of sites."""

from pydantic import BaseModel, Field

from ops.admin.api.routing import Backend, signed_router
from ops.admin.sites import pairing, promotion
from ops.admin.sites.pairing import Invitation
from ops.admin.sites.promotion import Promotion
from ops.keeper.job_status import SiteStatus
from ops.keeper.sites.status import describe_site

router = signed_router("site")


class InvitationRequest(BaseModel, extra="forbid"):
    """`address` is the URL at which the other site reaches this site's S3 port."""

    address: str = Field(max_length=1024)
    replace: bool = False


class JoinRequest(InvitationRequest):
    token: str = Field(max_length=4096)


class PromotionRequest(BaseModel, extra="forbid"):
    force: bool = False


class SiteComparisonRequest(BaseModel, extra="forbid"):
    read_data: bool = False


@router.get("/site")
async def get_site(backend: Backend) -> SiteStatus:
    """Return this site's role, and the time up to which the standby is complete."""
    metadata = backend.clients.metadata
    return await describe_site(metadata, await metadata.site_roles.read())


@router.post("/site/invitation")
async def invite_site(backend: Backend, new: InvitationRequest) -> Invitation:
    """Return a token with which another store becomes this one's standby."""
    region = backend.settings.region
    return await pairing.invite(backend.clients, new.address, region, replaces=new.replace)


@router.put("/site")
async def join_site(backend: Backend, new: JoinRequest) -> SiteStatus:
    """Make this store the standby of the site that has issued a token."""
    clients = backend.clients
    await pairing.join(clients, backend.settings, new.token, new.address, replaces=new.replace)
    return await get_site(backend)


@router.post("/site/promotion")
async def promote_site(backend: Backend, new: PromotionRequest) -> Promotion:
    """Make this site the primary."""
    return await promotion.promote(backend.clients, force=new.force)


@router.post("/site/comparison")
async def compare_sites(backend: Backend, new: SiteComparisonRequest) -> SiteStatus:
    """Start comparing this standby with its primary. `comparison_request` identifies the result."""
    await pairing.request_comparison(backend.clients, reads_all_data=new.read_data)
    return await get_site(backend)


@router.delete("/site", status_code=204)
async def remove_site(backend: Backend) -> None:
    """Forget the other site, and accept writes."""
    await promotion.remove_peer(backend.clients)
