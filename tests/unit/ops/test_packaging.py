"""The files that are installed besides the code, by the wheel, the Debian package and the image."""

import re
import tomllib
from pathlib import Path

import pytest

from ops.health.problems import KINDS
from ops.runtime import documentation

ROOT = Path(__file__).parents[3]
CONFIGURATIONS = ("alerts", "dashboards/json", "load_balancing", "docs/systemd")
"""The directories of `ops` that other programs read, which are also installed without `ops/`."""


def files_below(directory: Path) -> list[Path]:
    return [p for p in directory.rglob("*") if p.is_file() and "__pycache__" not in p.parts]


def packed_files() -> dict[str, Path]:
    """Return the source of each data file, by its path in the installation."""
    settings = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["setuptools"]
    return {
        f"{target}/{path.name}": path
        for target, patterns in settings["data-files"].items()
        for pattern in patterns
        for path in ROOT.glob(pattern)
        if path.is_file()
    }


@pytest.fixture(scope="module")
def prefix(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A directory with the data files where an installer puts them."""
    directory = tmp_path_factory.mktemp("prefix")
    for target, source in packed_files().items():
        (directory / target).parent.mkdir(parents=True, exist_ok=True)
        (directory / target).write_bytes(source.read_bytes())
    return directory


def test_packages_include_every_file_that_docs_and_messages_refer_to() -> None:
    of_ops = (f"ops/{name}" for name in ("docs", "decisions", "runbooks", *CONFIGURATIONS))
    files = [
        path for name in (*of_ops, "helm", "requirements") for path in files_below(ROOT / name)
    ]
    files += [ROOT / "README.md", ROOT / "CHANGELOG.md", ROOT / "LICENSE"]
    files += [ROOT / "ops/examples/mirror_bucket.py"]
    wanted = {f"share/ostraka/{path.relative_to(ROOT)}": path for path in files}
    wanted |= {
        f"share/ostraka/{path.relative_to(ROOT / 'ops')}": path
        for name in CONFIGURATIONS
        for path in files_below(ROOT / "ops" / name)
    }
    assert packed_files() == wanted


def test_installed_pages_have_no_dead_links(prefix: Path) -> None:
    links = [
        (page, target)
        for page in prefix.rglob("*.md")
        for target in re.findall(
            r'(?:\]\(|(?:src|srcset|href)=")([^)"#:\s]+)[)"#]', page.read_text()
        )
    ]
    assert len(links) > 200
    dead = {Path(link).name for page, link in links if not (page.parent / link).exists()}
    assert dead == set()


def test_every_page_that_a_message_names_is_found_in_an_installation(
    prefix: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(
        documentation, "_PACKAGE_DIRECTORY", prefix / "lib/python3/site-packages/ops"
    )
    names = {kind.runbook for kind in KINDS.values()}
    for directory in ("ops/admin", "ops/cli", "ops/machine", "ops/processes"):
        for source in (ROOT / directory).rglob("*.py"):
            names.update(re.findall(r"""["']([a-z-]+\.md)["']""", source.read_text()))
    assert {"health.md", "etcd.md"} <= names
    for name in names:
        assert documentation.page_path(name).is_relative_to(prefix), name
        assert documentation.page_path(name).is_file(), name
    for source in (*files_below(ROOT / "helm"), *files_below(ROOT / "ops" / "alerts")):
        for path in re.findall(r"ops/(?:docs|runbooks)/[\w-]+\.md", source.read_text()):
            assert (prefix / "share/ostraka" / path).is_file(), source


@pytest.mark.parametrize("unit", ["ostraka", "ostraka-gateway", "ostraka-keeper"])
def test_a_unit_with_child_processes_survives_the_oom_kill_of_one(unit: str) -> None:
    lines = (ROOT / f"ops/docs/systemd/{unit}.service").read_text().splitlines()
    assert "OOMPolicy=continue" in lines
