"""Admin routes for routine maintenance: stopping machines, and finishing an upgrade."""

from typing import Annotated

from fastapi import Query

from ops.admin.api.routing import Backend, signed_router
from ops.admin.maintenance.stopping import StopAnswer
from ops.admin.maintenance.upgrade import finish_upgrade
from ops.health.stored_format import FormatStatus

router = signed_router("maintenance")


@router.get("/ok-to-stop")
async def check_ok_to_stop(backend: Backend, machine: Annotated[list[str], Query()]) -> StopAnswer:
    """Say whether all the named machines may stop now. A yes takes four seconds to confirm."""
    return await backend.check_ok_to_stop(machine)


@router.post("/upgrade-completions")
async def complete_upgrade(backend: Backend) -> FormatStatus:
    """Finish an upgrade. Earlier releases can then no longer open the store."""
    return await finish_upgrade(backend.clients)
