"""Builds inputs for the health function from a short description of the drives."""

import json

import msgspec

from ops.admin.status import Status, status_response
from ops.health.assess import assess_health
from ops.health.inputs import (
    NODE_OFFLINE_REASON,
    EtcdMember,
    HealthInputs,
    LocalMetadata,
    ObservedEtcdState,
)
from placement.cluster_map import NEWEST_FORMAT, ClusterMap, DriveState, MapDrive
from placement.ids import DriveId, Epoch, Slot
from placement.schemes import Scheme
from storage_node.interface import DriveCondition, DriveReport

LETTERS = {
    "u": (DriveCondition.UP, DriveState.UP),
    "f": (DriveCondition.FULL, DriveState.UP),
    "r": (DriveCondition.RECOVERING, DriveState.UP),
    "m": (DriveCondition.MISSING, DriveState.UP),
    "x": (DriveCondition.FAILED, DriveState.UP),
    "n": (DriveCondition.MISSING, DriveState.UP),  # its node does not respond
    "o": (DriveCondition.MISSING, DriveState.OUT),
    "d": (DriveCondition.UP, DriveState.DRAINING),
    "e": (DriveCondition.UP, DriveState.DRAINING),  # and empty
}


def drive_id(slot):
    return DriveId(slot.to_bytes(16, "big"))


def machine(drives, **more):
    """Return the inputs of `serve`, with one letter for each drive."""
    return _inputs([drives], lambda _: "", **{"metadata": LocalMetadata(), **more})


def cluster(machines, **more):
    """Return the inputs of a cluster. Spaces separate the machines m1, m2, …; the first three run etcd."""
    etcd = ObservedEtcdState(members=[EtcdMember(name=f"m{number}") for number in (1, 2, 3)])
    return _inputs(machines.split(), lambda node: f"{node}:", **{"metadata": etcd, **more})


def _inputs(machines, prefix, *, scheme=(4, 2), moving=False, zones=1, partitions=256, **more):
    places: list[MapDrive] = []
    reports = []
    for number, letters in enumerate(machines, 1):
        host, node = f"m{number}", f"m{number}:9100"
        for position, letter in enumerate(letters, 1):
            condition, state = LETTERS[letter]
            slot, drive = Slot(len(places)), drive_id(len(places))
            places.append(MapDrive(slot, drive, node, host, f"z{number % zones}", state=state))
            path, shards = f"{prefix(node)}/mnt/d{position}", 0 if letter == "e" else 1200
            reason = NODE_OFFLINE_REASON if letter == "n" else ""
            reports.append(DriveReport(drive, path, condition, 100, 50, shards, 0, 0, reason))
    open_epochs = (Epoch(1),) if moving else ()
    now = ClusterMap(
        Epoch(2),
        tuple(places),
        Scheme(*scheme),
        partitions,
        open_epochs,
        stored_format=NEWEST_FORMAT,
    )
    return HealthInputs(map=now, reports=reports, **more)


def response(inputs):
    """Return the response of `/api/v1/status` for these inputs."""
    return status_response(Status(inputs, assess_health(inputs)))


def document(inputs):
    """Return the JSON of `/api/v1/status`."""
    return json.loads(msgspec.json.encode(response(inputs)))
