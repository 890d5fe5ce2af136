"""The drives page, and the pages that preview and apply a change to drives."""

import asyncio
from typing import Final

import msgspec
from fastapi import Request, Response

from ops.admin.drives.models import DriveList
from ops.admin.errors import Notice
from ops.admin.shared_disks import shared_disk_warning
from ops.admin.status import StatusResponse
from ops.console.errors import notice_text
from ops.console.forms import form_value, read_form, redirect
from ops.console.handlers import Routes, render
from ops.console.store import ConsoleError, StoreClient
from ops.console.views.drives import (
    NEW_DRIVE_COLOR,
    DriveRow,
    MachineView,
    drive_names,
    group_by_machine,
)
from ops.console.views.overview import recovery_job, summarize_health
from ops.console.views.ring import draw_ring
from ops.health.text import drive_class_text
from ops.text.language import translate
from ops.text.units import duration_text
from placement.recovery_speed import RecoverySpeed

routes = Routes()
APPLICABLE_CHANGES: Final = ("add", "drain", "remove", "out", "replace", "adopt", "recreate")
"""The drive changes that can be applied. All others can only be previewed."""


@routes.add("GET", "/drives")
async def _drives_page(request: Request, store: StoreClient) -> Response:
    drive_list, status = await _fetch_drives_and_status(store)
    return _render_drives(request, drive_list, status)


def _render_drives(
    request: Request,
    drive_list: DriveList,
    status: StatusResponse,
    new_path: str | None = "",
    error: ConsoleError | None = None,
) -> Response:
    """Render the drives page. `error` says why `new_path`, or if that is None a drain, failed."""
    summary = summarize_health(status)
    machines = group_by_machine(drive_list, status.drives, summary.recreatable_drives)
    return render(
        request,
        "drives",
        200 if error is None else error.status,
        new_path=new_path or "",
        error=None if new_path is None else error,
        drain_error=error if new_path is None else None,
        machines=machines,
        ring=draw_ring(machines, drive_list.examples),
        drive_list=drive_list,
        summary=summary,
        drive_classes={
            one.name: drive_class_text(one) for one in status.known_health().drive_classes
        },
        warning=shared_disk_warning(status),
        recovery=recovery_job(status),
        recovery_speed=status.recovery_speed,
        recovery_speeds=RecoverySpeed,
    )


@routes.add("GET", "/drives/plan")
async def _preview_drive_change(request: Request, store: StoreClient) -> Response:
    """Render a preview of a drive change, with a button that applies it."""
    query = request.query_params
    change = query.get("change", "")
    change_request = {
        "change": change,
        "drives": query.getlist("drive"),
        "new": query.get("new", ""),
    }
    drive_list, status = await _fetch_drives_and_status(store)
    try:
        plan = await store.admin_request("POST", "v1/drive-plans", change_request)
    except ConsoleError as error:
        if change == "drain" and error.status in (400, 409):
            return _render_drives(request, drive_list, status, None, error)
        new_path = query.get("drive", "")
        is_known = new_path in {drive.id for drive in drive_list.drives}
        if change != "add" or is_known or drive_list.is_cluster:
            raise
        return _render_drives(request, drive_list, status, new_path, error)
    machines = group_by_machine(drive_list, status.drives)
    # Gateways of earlier releases send only English texts, without notices.
    english = [Notice("", text) for text in plan["warnings"] if text]
    notices = msgspec.convert(plan["notices"], list[Notice]) if "notices" in plan else english
    return render(
        request,
        "drive_plan",
        change_request=change_request,
        kind=_translation_key(change, query.getlist("drive"), drive_list),
        name=drive_names(machines, query.getlist("drive")) or ", ".join(query.getlist("drive")),
        new=drive_names(machines, (query.get("new", ""),)),
        plan=plan,
        warnings=[notice_text(each) for each in notices if each.message not in drive_list.warnings],
        duration=duration_text(max(plan["seconds"], 60)),
        is_preview_only=change not in APPLICABLE_CHANGES,
        before=draw_ring(machines, ()),
        after=draw_ring(_with_planned_shares(machines, plan["shares"]), ()),
    )


@routes.add("POST", "/drives/change")
async def _apply_drive_change(request: Request, store: StoreClient) -> Response:
    form = await read_form(request)
    change = form_value(form, "change")
    if change not in APPLICABLE_CHANGES:
        raise ConsoleError(400, "", translate("error_page.not_found"))
    change_request = {
        "change": change,
        "drives": form.get("drive", []),
        "new": form_value(form, "new"),
        "no_mount": "no_mount" in form,
    }
    await store.admin_request("POST", "v1/drive-changes", change_request)
    return redirect("/drives", translate(f"drive_results.{change}"))


@routes.add("POST", "/drives/recovery-speed")
async def _set_recovery_speed(request: Request, store: StoreClient) -> Response:
    speed = form_value(await read_form(request), "speed")
    await store.admin_request("PUT", "v1/settings", {"recovery_speed": speed})
    return redirect("/drives", translate("recovery.saved"))


async def _fetch_drives_and_status(store: StoreClient) -> tuple[DriveList, StatusResponse]:
    drive_list, status = await asyncio.gather(
        store.admin_request("GET", "v1/drives"), store.admin_request("GET", "v1/status")
    )
    return msgspec.convert(drive_list, DriveList), StatusResponse.from_json(status)


def _translation_key(change: str, drive_ids: list[str], drive_list: DriveList) -> str:
    """Return the translation key for a drive change, which can depend on the drives."""
    if change == "grow" and not drive_list.is_cluster:
        return "grow_here"
    was_in_use = any(drive.id in drive_ids and drive.state != "new" for drive in drive_list.drives)
    return "return" if change == "add" and was_in_use else change


def _with_planned_shares(
    machines: list[MachineView], shares: dict[str, float]
) -> list[MachineView]:
    """Return the machines with each drive's share of the shards as it would be after a planned
    change.

    Drives that appear only in `shares` are shown as one new machine.
    """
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
            DriveRow(drive, "", "new", "", "", 0, 0, 0, share, 0.0, ()) for drive, share in new
        )
        after.append(MachineView(translate("drives.new_machine"), NEW_DRIVE_COLOR, drives, ()))
    return after
