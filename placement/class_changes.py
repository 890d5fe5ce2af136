"""Changes to the cluster map that start the use of drive classes, or say what uses them.

None of them moves a shard, because each stored blob keeps the class in its id.
"""

import dataclasses
from collections.abc import Collection, Iterable, Mapping

from placement.balance import FULL_BALANCE_TOLERANCE, balance_classes
from placement.cluster_map import EXTENDED_OBJECTS_FORMAT, ClusterMap, DriveState
from placement.drive_classes import DRIVE_CLASSES, HDD, SMALL_OBJECT_BYTES_MAX
from placement.failure_margins import is_as_safe_on_class
from placement.ids import DriveId, Epoch
from placement.map_changes import MapChangeError, require_scheme_fits
from placement.schemes import Scheme


def with_drive_classes(current: ClusterMap, detected: Mapping[DriveId, str]) -> ClusterMap:
    """Give every drive its detected class, unless the map already uses classes.

    The result keeps the epoch, and is the input of another change. Earlier releases reject it, so
    check that none is running before it is stored.
    """
    if current.uses_drive_classes:
        return current
    for drive in current.drives:
        if not detected.get(drive.drive_id) and drive.state is not DriveState.OUT:
            raise MapChangeError(
                f"the class of drive {drive.drive_id.hex()} is unknown because it is offline: bring it"
                " back, or declare it lost with `ostraka admin drive out`",
                "drive_class_unknown",
                drive=drive.drive_id.hex(),
            )
    drives = tuple(
        dataclasses.replace(drive, drive_class=detected.get(drive.drive_id) or HDD)
        for drive in current.drives
    )
    stored_format = max(current.stored_format, EXTENDED_OBJECTS_FORMAT)
    return balance_classes(
        dataclasses.replace(current, drives=drives, stored_format=stored_format),
        FULL_BALANCE_TOLERANCE,
    )


def with_small_objects_on_ssd(current: ClusterMap, size_bytes: int) -> ClusterMap:
    """Return a map that puts new blobs of up to this size on the SSDs, and others on the hard disks.

    0 turns that off. Otherwise the map must use drive classes, and each class must be able to keep
    its blobs as safe as all drives together do.
    """
    assert 0 <= size_bytes <= SMALL_OBJECT_BYTES_MAX
    after = dataclasses.replace(
        current, epoch=Epoch(current.epoch + 1), small_object_bytes=size_bytes
    )
    for name in DRIVE_CLASSES if size_bytes else ():
        scheme, count = after.automatic_schemes(name)[0], len(after.drives_in_class(name))
        if count < scheme.width:
            raise MapChangeError(
                f"with scheme {current.scheme}, separating small objects needs {scheme.width} {name}"
                f" drives, but only {count} are up: add drives, choose a narrower default scheme, or"
                " correct the drives' class with `ostraka admin drive set-class`",
                "too_few_drives_in_class",
                scheme=str(current.scheme),
                needed=scheme.width,
                drives=count,
                name=name,
            )
        if not is_as_safe_on_class(after, scheme, current.scheme):
            raise MapChangeError(
                f"the {name} drives are in too few machines or zones, so objects on them would survive"
                f" fewer failures than on all drives: add {name} drives to other machines or zones",
                "class_in_too_few_domains",
                name=name,
            )
    return after


def with_bucket_schemes(current: ClusterMap, schemes: Iterable[Scheme]) -> ClusterMap:
    """Return the map with these as the schemes of buckets. The result keeps the epoch."""
    named = {scheme for scheme in schemes if scheme.drive_class}
    ordered = sorted(named, key=lambda scheme: (scheme.drive_class, scheme.k, scheme.m))
    return dataclasses.replace(current, bucket_schemes=tuple(ordered))


def with_bucket_scheme_added(current: ClusterMap, scheme: Scheme) -> ClusterMap:
    """Return a map that lists a scheme which a bucket is about to get, if its drives fit it."""
    require_scheme_fits(current, scheme)
    if not scheme.drive_class:
        return with_counted_schemes(current, [Scheme(scheme.k, scheme.m)], is_complete=False)
    after = with_bucket_schemes(current, (*current.bucket_schemes, scheme))
    return dataclasses.replace(after, epoch=Epoch(current.epoch + 1))


def with_counted_schemes(
    current: ClusterMap, counted: Collection[Scheme], *, is_complete: bool
) -> ClusterMap:
    """Return a map that lists the schemes which a count of all blobs found.

    A complete count must have begun under `current`. Any other count can only add schemes.
    Narrower forms of a listed scheme are left out, so that small blobs do not change the map.
    """
    kept = set(current.active_schemes if is_complete else current.stored_schemes)
    for scheme in sorted(counted, key=lambda one: one.k, reverse=True):
        if not any(one.covers(scheme) for one in kept):
            kept.add(scheme)
    return dataclasses.replace(
        current, epoch=Epoch(current.epoch + 1), stored_schemes=frozenset(kept)
    )
