"""The image's label and the license notice follow the packages that are bundled."""

import re
from importlib.metadata import Distribution, distribution
from pathlib import Path

import pytest
from packaging.requirements import Requirement

from ops.runtime.licenses import find_declared_license, render_notice

ROOT = Path(__file__).parents[3]
SPDX_IDS = {
    "Apache Software License": "Apache-2.0",
    "BSD License": "BSD-3-Clause",
    "3-Clause BSD License": "BSD-3-Clause",
    "EPL-2.0 OR BSD-3-Clause": "BSD-3-Clause",
    "GNU Lesser General Public License v3 (LGPLv3)": "LGPL-3.0-or-later",
    "ISC License (ISCL)": "ISC",
    "MIT License": "MIT",
}


def test_the_images_label_names_the_license_of_every_pinned_package() -> None:
    lines = re.findall(r"^(\w.*) \\$", (ROOT / "requirements/all.txt").read_text(), re.MULTILINE)
    pins = [each for each in map(Requirement, lines) if not each.marker or each.marker.evaluate()]
    declared = ", ".join(find_declared_license(distribution(each.name)) for each in pins)
    names = {
        name
        for each in declared.split(", ")
        for name in re.split(" AND | OR ", SPDX_IDS.get(each, each))
    }
    (label,) = re.findall(r'image.licenses="(.*)"', (ROOT / "Dockerfile").read_text())
    assert set(label.split(" AND ")) == names


def test_the_notice_has_the_texts_and_omits_no_package(tmp_path: Path) -> None:
    assert "GNU LESSER GENERAL PUBLIC LICENSE" in render_notice([distribution("ldap3")])
    (tmp_path / "METADATA").write_text("Name: unlicensed\nVersion: 1\n")
    with pytest.raises(ValueError, match="unlicensed"):
        render_notice([Distribution.at(tmp_path)])


def test_the_notice_has_the_licenses_of_vendored_code_but_no_modules() -> None:
    notice = render_notice(map(distribution, ("isal", "packaging")))
    assert "==== isal/isa-l/LICENSE ====" in notice
    assert ".py ====" not in notice
