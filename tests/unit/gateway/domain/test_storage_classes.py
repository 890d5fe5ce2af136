"""Storage classes: names, schemes and copies that share bytes."""

import pytest

from gateway.domain.storage_classes import (
    BlobLayout,
    StorageChoice,
    StorageClassHasNoScheme,
    already_has_scheme,
    choose_storage,
    reason_class_cannot_have_scheme,
)
from placement.class_changes import with_counted_schemes
from placement.cluster_map import STORAGE_CLASSES_MAX, ClusterMap, DriveState, MapDrive
from placement.ids import DriveId, Epoch, Slot
from placement.map_changes import (
    MapChangeError,
    drain,
    with_storage_class_retired,
    with_storage_class_scheme,
)
from placement.schemes import Scheme, StorageClassSchemes

SCHEMES = StorageClassSchemes(Scheme(4, 2), (("COLD", Scheme(8, 2)), ("SAFE", Scheme(4, 4))))
LARGE = 1 << 20


def test_storage_class_names_are_validated() -> None:
    for name in ("STANDARD_IA", "ONEZONE_IA", "GLACIER_IR", "REDUCED_REDUNDANCY", "LUKEWARM", "X1"):
        assert reason_class_cannot_have_scheme(name) is None
    for name in ("STANDARD", "GLACIER", "DEEP_ARCHIVE", "OUTPOSTS", "", "cold", "1A", "A" * 33):
        assert reason_class_cannot_have_scheme(name) is not None


def test_scheme_comes_from_the_class_then_the_bucket() -> None:
    assert choose_storage("", None, SCHEMES) == StorageChoice()
    assert choose_storage("", (2, 1), SCHEMES) == StorageChoice("", Scheme(2, 1))
    assert choose_storage("COLD", (2, 1), SCHEMES) == StorageChoice("COLD", Scheme(8, 2))
    with pytest.raises(StorageClassHasNoScheme):
        choose_storage("OTHER", None, SCHEMES)


def test_s3_class_without_a_scheme_is_stored_as_standard() -> None:
    assert choose_storage("STANDARD_IA", None, SCHEMES) == StorageChoice("STANDARD_IA")
    assert choose_storage("REDUCED_REDUNDANCY", (2, 1), SCHEMES) == StorageChoice(
        "REDUCED_REDUNDANCY", Scheme(2, 1)
    )
    mapped = StorageClassSchemes(Scheme(4, 2), (("STANDARD_IA", Scheme(8, 2)),))
    assert choose_storage("STANDARD_IA", None, mapped) == StorageChoice("STANDARD_IA", Scheme(8, 2))
    with pytest.raises(StorageClassHasNoScheme):
        # an archive class, which cannot be read immediately
        choose_storage("GLACIER", None, SCHEMES)


@pytest.mark.parametrize(
    ("choice", "named", "blob", "stays"),
    [
        pytest.param(StorageChoice(), None, BlobLayout(Scheme(2, 1), LARGE), False, id="a weaker default"),
        pytest.param(StorageChoice(), None, BlobLayout(Scheme(3, 2), LARGE), True, id="as safe a default"),
        pytest.param(StorageChoice(), None, BlobLayout(Scheme(1, 1), 9), False, id="fewer copies"),
        pytest.param(StorageChoice(), (4, 2), BlobLayout(Scheme(3, 2), LARGE), True, id="to be re-encoded"),
        pytest.param(StorageChoice("X", Scheme(4, 2)), None, BlobLayout(Scheme(4, 2), LARGE), True, id="4+2"),
        pytest.param(StorageChoice("X", Scheme(4, 2)), None, BlobLayout(Scheme(2, 1), LARGE), False, id="2+1"),
        pytest.param(StorageChoice("COLD", Scheme(8, 2)), None, BlobLayout(Scheme(4, 2), LARGE), False, id="8+2"),
        pytest.param(StorageChoice("COLD", Scheme(8, 2)), None, BlobLayout(Scheme(1, 2), 9), True, id="copies"),
        pytest.param(StorageChoice("SAFE", Scheme(4, 4)), None, BlobLayout(Scheme(1, 2), 9), False, id="more"),
    ],
)  # fmt: skip
def test_blobs_are_reused_if_they_already_have_the_scheme(
    choice: StorageChoice, named: tuple[int, int] | None, blob: BlobLayout, stays: bool
) -> None:
    assert already_has_scheme(choice, named, [blob], SCHEMES) is stays
    good = BlobLayout(choice.scheme or SCHEMES.default, LARGE)
    assert already_has_scheme(choice, named, [good, blob], SCHEMES) is stays


def _map(drives: int) -> ClusterMap:
    map_drives = (
        MapDrive(Slot(i), DriveId(bytes([i]) * 16), "n", f"h{i}", "z") for i in range(drives)
    )
    return ClusterMap(Epoch(1), tuple(map_drives), Scheme(4, 2))


def test_map_assigns_schemes_to_classes() -> None:
    now = with_storage_class_scheme(
        with_storage_class_scheme(_map(6), "B", Scheme(2, 1)), "A", Scheme(5, 1)
    )
    assert now.epoch == 3
    again = ClusterMap.decode(now.encode())
    assert again == now
    assert again.schemes.for_class("A") == Scheme(5, 1)
    assert with_storage_class_scheme(now, "A", Scheme(3, 3)).schemes.for_class("A") == Scheme(3, 3)
    left = with_storage_class_retired(now, "A")
    assert left.classes == (("B", Scheme(2, 1)),)
    assert left.schemes.for_class("A") is None
    with pytest.raises(MapChangeError):
        with_storage_class_retired(left, "A")


def test_map_without_classes_keeps_its_encoding() -> None:
    """The encoding is unchanged, so older releases can read it."""
    now = _map(6)
    retired = with_storage_class_retired(with_storage_class_scheme(now, "A", Scheme(2, 1)), "A")
    assert with_counted_schemes(retired, (), is_complete=True).encode()[3:] == now.encode()[3:]


def test_class_needs_enough_drives_even_after_a_drain() -> None:
    with pytest.raises(MapChangeError):
        with_storage_class_scheme(_map(6), "A", Scheme(5, 2))
    now = with_storage_class_scheme(_map(7), "A", Scheme(5, 2))
    with pytest.raises(MapChangeError, match="5\\+2"):
        drain(now, [now.drives[0].drive_id])
    retired = with_storage_class_retired(now, "A")
    with pytest.raises(MapChangeError, match="stored objects"):
        drain(retired, [now.drives[0].drive_id])
    drained = drain(with_counted_schemes(retired, (), is_complete=True), [now.drives[0].drive_id])
    assert drained.drives[0].state is DriveState.DRAINING


def test_classes_are_bounded() -> None:
    now = _map(6)
    for number in range(STORAGE_CLASSES_MAX):
        now = with_storage_class_scheme(now, f"C{number}", Scheme(2, 1))
    with pytest.raises(MapChangeError):
        with_storage_class_scheme(now, "ONE_MORE", Scheme(2, 1))


def test_fault_tolerance_is_that_of_the_weakest_scheme() -> None:
    assert StorageClassSchemes(Scheme(4, 2)).tolerance == 2
    assert StorageClassSchemes(Scheme(4, 2), (("A", Scheme(4, 3)),)).tolerance == 2
    assert (
        StorageClassSchemes(Scheme(4, 2), (("A", Scheme(4, 3)), ("B", Scheme(5, 1)))).tolerance == 1
    )
