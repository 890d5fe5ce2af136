"""Admin routes that list and change drives."""

from ops.admin.api.routing import Backend, signed_router
from ops.admin.backend.backend import AdminBackend
from ops.admin.drives.adoption import DriveReplacementError
from ops.admin.drives.models import ChangeResult, DriveChange, DriveList
from ops.admin.errors import AdminError
from ops.errors import OperationFailed
from ops.store.directory import StoreDirectoryError
from placement.map_changes import MapChangeError

router = signed_router("drives")


@router.get("/drives")
async def list_drives(backend: Backend) -> DriveList:
    """List all drives, with each one's share of the shards."""
    return await backend.deployment.drives.list_drives()


@router.post("/drive-plans")
async def plan_drive_change(backend: Backend, change: DriveChange) -> ChangeResult:
    """Report what a drive change would do, without making it."""
    return await _apply_drive_change(backend, change, dry_run=True)


@router.post("/drive-changes")
async def make_drive_change(backend: Backend, change: DriveChange) -> ChangeResult:
    """Make a drive change."""
    return await _apply_drive_change(backend, change, dry_run=False)


async def _apply_drive_change(
    backend: AdminBackend, request: DriveChange, *, dry_run: bool
) -> ChangeResult:
    try:
        return await backend.deployment.drives.apply(request, dry_run=dry_run)
    except (MapChangeError, DriveReplacementError, StoreDirectoryError) as error:
        raise AdminError.from_coded_error(
            409, "DriveChangeRefused", error, "drive_unusable"
        ) from error
    except OperationFailed as error:
        raise AdminError.from_coded_error(
            503, "ServiceUnavailable", error, "store_unavailable"
        ) from error
