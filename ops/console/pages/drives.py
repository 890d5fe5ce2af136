"""The drives page, and the pages that preview and apply a change to drives."""

import asyncio
from typing import Any, Final

from fastapi import Request, Response

from ops.admin.shared_disks import shared_disk_warning
from ops.admin.status import StatusResponse
from ops.console.errors import notice_text, notices_in
from ops.console.forms import form_of, one, to
from ops.console.handlers import Routes, Show
from ops.console.store import Refused, Store
from ops.console.views.attention import summary_of
from ops.console.views.drives import NEW, Drive, Machine, machines_of, names_of
from ops.console.views.ring import ring_of
from ops.text.language import say
from ops.text.units import duration_text

DONE: Final = ("add", "drain", "remove", "out", "replace", "adopt")
"""The drive changes that can be applied. All others can only be previewed."""


class DrivePages:
    """Handlers that show and change drives through the admin API."""

    def __init__(self, show: Show) -> None:
        self._show = show

    def routes(self) -> Routes:
        return (
            ("GET", "/drives", self._drives),
            ("GET", "/drives/plan", self._plan),
            ("POST", "/drives/change", self._change),
        )

    async def _drives(self, request: Request, store: Store) -> Response:
        told, status = await _seen(store)
        return self._shown(request, told, status)

    def _shown(
        self,
        request: Request,
        told: dict[str, Any],
        status: dict[str, Any],
        folder: str = "",
        refused: Refused | None = None,
    ) -> Response:
        """Render the drives page. `refused` explains why the path entered for a new drive was
        rejected.
        """
        machines = machines_of(told, status["drives"])
        return self._show(
            request,
            "drives",
            200 if refused is None else refused.status,
            folder=folder,
            refused=refused,
            machines=machines,
            ring=ring_of(machines, told["examples"]),
            told=told,
            summary=summary_of(status),
            warning=shared_disk_warning(StatusResponse.from_json(status)),
        )

    async def _plan(self, request: Request, store: Store) -> Response:
        """Render a preview of a drive change, with a button that applies it."""
        asked = request.query_params
        change = asked.get("change", "")
        wanted = {"change": change, "drives": asked.getlist("drive"), "new": asked.get("new", "")}
        told, status = await _seen(store)
        try:
            plan = await store.administer("POST", "v1/drive-plans", wanted)
        except Refused as refused:
            folder = asked.get("drive", "")
            is_known = folder in {drive["id"] for drive in told["drives"]}
            if change != "add" or is_known or told["is_cluster"]:
                raise
            return self._shown(request, told, status, folder, refused)
        machines = machines_of(told, status["drives"])
        return self._show(
            request,
            "drive_plan",
            asked=wanted,
            name=names_of(machines, asked.getlist("drive")) or ", ".join(asked.getlist("drive")),
            new=names_of(machines, (asked.get("new", ""),)),
            told=told,
            plan=plan,
            warnings=[
                notice_text(each)
                for each in notices_in(plan, "notices", plan["warnings"])
                if each.message not in told["warnings"]
            ],
            takes=duration_text(max(plan["seconds"], 60)),
            is_only_foreseen=change not in DONE,
            before=ring_of(machines, ()),
            after=ring_of(_then(machines, plan["shares"]), ()),
        )

    async def _change(self, request: Request, store: Store) -> Response:
        form = await form_of(request)
        change = one(form, "change")
        if change not in DONE:
            raise Refused(400, "", say("error_page.not_found"))
        wanted = {
            "change": change,
            "drives": form.get("drive", []),
            "new": one(form, "new"),
            "no_mount": "no_mount" in form,
        }
        await store.administer("POST", "v1/drive-changes", wanted)
        return to("/drives", say(f"drive_results.{change}"))


async def _seen(store: Store) -> tuple[dict[str, Any], dict[str, Any]]:
    told, status = await asyncio.gather(
        store.administer("GET", "v1/drives"), store.administer("GET", "v1/status")
    )
    return told, status


def _then(machines: list[Machine], shares: dict[str, float]) -> list[Machine]:
    """Return the machines with the planned shares. Unknown drives form one additional machine."""
    after = [
        machine._replace(
            drives=tuple(
                drive._replace(share=shares.get(drive.id, 0.0)) for drive in machine.drives
            )
        )
        for machine in machines
    ]
    known = {drive.id for machine in machines for drive in machine.drives}
    new = [(drive, share) for drive, share in sorted(shares.items()) if drive not in known]
    if new:
        drives = tuple(
            Drive(drive, "", "new", "", "", 0, 0, 0, share, 0.0, ()) for drive, share in new
        )
        after.append(Machine(say("drives.new_machine"), NEW, drives, ()))
    return after
