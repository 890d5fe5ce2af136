"""Admin routes for the copy at an S3 provider, and for restoring a store onto new drives."""

from pydantic import Base64Bytes, BaseModel, Field

from gateway.metadata.settings.remotes import REGION_DEFAULT
from ops.admin.api.routing import Backend, signed_router
from ops.admin.api.sites import SiteComparisonRequest
from ops.admin.sites import offsite, settings_restore
from ops.admin.sites.offsite import KEEP_DAYS_MAX, StartedCopy, StoppedCopy
from ops.admin.sites.settings_restore import RestoredSettings
from ops.keeper.job_status import OffsiteStatus
from ops.keeper.offsite.jobs import describe_offsite

router = signed_router("offsite")


class _ProviderRequest(BaseModel, extra="forbid"):
    address: str = Field(max_length=1024)
    access_key: str
    secret_key: str
    region: str = REGION_DEFAULT

    def to_access(self) -> offsite.ProviderAccess:
        return offsite.ProviderAccess(self.address, self.region, self.access_key, self.secret_key)


class OffsiteCopyRequest(_ProviderRequest):
    """`address` is the provider's URL, followed by the name of the bucket."""

    keep_days: int | None = Field(default=None, ge=1, le=KEEP_DAYS_MAX)
    replace: bool = False


class OffsiteRestoreRequest(_ProviderRequest):
    """`copy_keys` derive from the lost store's cluster key, which is not sent itself."""

    copy_keys: list[Base64Bytes]
    at_ms: int | None = Field(default=None, ge=0)


class SettingsRestoreRequest(BaseModel, extra="forbid"):
    """`records` is what `ostraka admin backup restore-settings` extracts from a backup."""

    records: Base64Bytes


@router.get("/offsite")
async def get_offsite(backend: Backend) -> OffsiteStatus:
    """Return the time up to which the offsite copy is complete, or the progress of its restore."""
    return await describe_offsite(backend.clients.metadata)


@router.put("/offsite")
async def start_offsite(backend: Backend, new: OffsiteCopyRequest) -> StartedCopy:
    """Keep a copy of the whole store in a bucket at an S3 provider."""
    return await offsite.start_copy(
        backend.clients,
        backend.settings,
        new.to_access(),
        new.keep_days,
        replaces=new.replace,
    )


@router.delete("/offsite")
async def stop_offsite(backend: Backend) -> StoppedCopy:
    """Stop the offsite copy, or abandon its restore."""
    return await offsite.stop(backend.clients)


@router.post("/offsite/comparison")
async def compare_offsite(backend: Backend, new: SiteComparisonRequest) -> OffsiteStatus:
    """Start comparing the copy with this store. `comparison_request` identifies the result."""
    await offsite.request_comparison(backend.clients, reads_all_data=new.read_data)
    return await get_offsite(backend)


@router.post("/offsite/restore", status_code=202)
async def restore_offsite(backend: Backend, new: OffsiteRestoreRequest) -> OffsiteStatus:
    """Start restoring an offsite copy into this store, which must be new."""
    await offsite.start_restore(
        backend.clients, backend.settings, new.to_access(), new.copy_keys, new.at_ms
    )
    return await get_offsite(backend)


@router.post("/settings-restore")
async def restore_settings(backend: Backend, new: SettingsRestoreRequest) -> RestoredSettings:
    """Restore a backup's identities, buckets and settings into this store, which must be new."""
    return await settings_restore.restore_settings(backend.clients, new.records)
