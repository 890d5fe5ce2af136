"""Detection of mistyped directory paths."""

from pathlib import Path

import pytest

from ops.config.mistyped_paths import expand_ranges, find_missing_mount, is_typo


def test_drive_ranges_are_expanded_as_in_minio(tmp_path: Path) -> None:
    assert expand_ranges("/m/d{1...3}", 64) == ["/m/d1", "/m/d2", "/m/d3"]
    assert expand_ranges("/m/d{09...10}", 64) == ["/m/d09", "/m/d10"]
    assert expand_ranges("/m{1..2}/d{1...2}x", 64) == ["/m1/d1x", "/m1/d2x", "/m2/d1x", "/m2/d2x"]
    assert expand_ranges("/m/{d}", 64) == ["/m/{d}"]
    for wrong in ("/m/d{3...1}", "/m/d{1...100}", "/m/d{a...c}"):
        with pytest.raises(ValueError, match=r"\{"):
            expand_ranges(wrong, 64)
    literal = tmp_path / "d{1...3}"  # a store created by a release without ranges
    literal.mkdir()
    assert expand_ranges(str(literal), 64) == [str(literal)]


@pytest.mark.parametrize(
    ("typed", "meant", "slip"),
    [
        ("stroe", "store", True),
        ("stor", "store", True),
        ("storee", "store", True),
        ("Store", "store", True),
        ("store", "store", False),
        ("store2", "store", False),
        ("store1", "store2", False),
        ("store-a", "store-b", False),
        ("backup", "store", False),
    ],
)
def test_typo_is_distinguished_from_a_different_name(typed: str, meant: str, slip: bool) -> None:
    assert is_typo(typed, meant) is slip


def test_unmounted_fstab_entry_is_detected(tmp_path: Path) -> None:
    table = tmp_path / "fstab"
    table.write_text(f"# drives\nUUID=1 / ext4\nUUID=2 {tmp_path}/my\\040disk xfs defaults 0 0\n")
    assert find_missing_mount(tmp_path / "my disk" / "store", table) == f"{tmp_path}/my disk"
    assert find_missing_mount(tmp_path / "other", table) is None
    assert find_missing_mount(tmp_path / "other", tmp_path / "none") is None
