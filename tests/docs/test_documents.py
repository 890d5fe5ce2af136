"""Checks the documentation: commands parse, links resolve, tables are complete."""

import functools
import os
import re
import shlex
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from ops.cli.main import build_cli_parser
from ops.config.environment import KNOWN_VARIABLES
from ops.generators.reference.options import commands, describe_environment_variables
from tests.support.promises import section, table_rows
from tests.support.skips import require_program

ROOT = Path(__file__).parents[2]
DOCS = ROOT / "ops" / "docs"
UNITS = sorted((DOCS / "systemd").glob("ostraka*.service"))
PAGES = sorted(
    [
        *(ROOT / name for name in ("README.md", "helm/ostraka/README.md")),
        *(ROOT / name for name in ("CONTRIBUTING.md", "SECURITY.md", "ops/README.md")),
        *(ROOT / "ops").glob("*/*.md"),
    ]
)
PATH = r"(?<!`unit/)\b((?:placement|storage_node|gateway|ops|helm|tests)/[\w./-]*\w)"
PAGE_AND_ANCHOR = r"(?<![\w-])((?:Ostraka\w+|[a-z\d-]+)\.md)\b(?:#([\w-]+))?"
COMMANDS = {
    command.name: functools.reduce(
        lambda group, name: group.commands[name],
        command.path[1:],
        build_cli_parser(with_admin=True),
    )
    for command in commands()
}


def test_the_reference_lists_every_variable_that_is_known() -> None:
    """The reference says that unlisted variables are rejected."""
    assert set(describe_environment_variables()) == KNOWN_VARIABLES


def command_of(words: list[str]) -> tuple[Any, list[str]]:
    """The longest command that these words begin with, and the rest of them."""
    for length in (5, 4, 3, 2):
        if found := COMMANDS.get(" ".join(words[:length])):
            return found, words[length:]
    raise AssertionError(f"there is no command {' '.join(words[:4])}")


@pytest.fixture(autouse=True)
def nothing_from_outside(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in list(os.environ):
        if name.startswith("OSTRAKA_"):
            monkeypatch.delenv(name)


@pytest.mark.parametrize("unit", UNITS, ids=lambda path: path.name)
def test_systemd_units_use_valid_commands(unit: Path) -> None:
    (line,) = re.findall(r"^ExecStart=(.*)$", unit.read_text(), re.MULTILINE)
    program, *words = shlex.split(line)
    command, arguments = command_of([Path(program).name, *words])
    assert command.make_context(words[0], arguments).params
    text = unit.read_text()
    for setting in ("User=ostraka", "NoNewPrivileges=yes", "ProtectSystem=strict", "Restart="):
        assert setting in text
    for path in re.findall(r"--drive (\S+)", line):
        writable = set(re.findall(r"^ReadWritePaths=(.*)$", text, re.MULTILINE)[0].split())
        # Without "-", a missing drive would keep the whole service from starting.
        assert writable & {f"-{path}", *map(str, Path(path).parents)}, path


def blocks(page: str, word: str) -> list[str]:
    """The shell blocks of a page in which a word occurs."""
    found = re.findall(r"```sh\n(.*?)```", (DOCS / page).read_text(), re.DOTALL)
    return [block for block in found if word in block]


def test_upgrades_of_the_chart_take_its_new_values() -> None:
    """Reusing the old chart's values would keep etcd at a version with known bugs."""
    commands = [*blocks("upgrade.md", "helm"), *blocks("kubernetes.md", "helm")]
    upgrades = [line for text in commands for line in text.splitlines() if " upgrade " in line]
    assert len(upgrades) >= 4
    assert all("--reset-then-reuse-values" in line.split() for line in upgrades)


def test_systemd_has_no_complaint_about_the_units(tmp_path: Path) -> None:
    """Only the path of the program is changed for the test."""
    program = tmp_path / "program"
    program.write_text("#!/bin/sh\n")
    program.chmod(0o755)
    for unit in (DOCS / "systemd").iterdir():
        text = re.sub(
            r"^ExecStart=\S+", f"ExecStart={program}", unit.read_text(), flags=re.MULTILINE
        )
        (tmp_path / unit.name).write_text(text)
    done = subprocess.run(
        [require_program("systemd-analyze"), "verify", *sorted(map(str, tmp_path.glob("*.s*")))],
        capture_output=True,
        text=True,
        check=False,
    )
    assert (done.returncode, done.stderr) == (0, "")


@pytest.mark.parametrize(
    ("program", "wanted"),
    [("haproxy", "    server m2 m2:9000 port 9001\n"), ("nginx", "        server m2:9000;\n")],
)
def test_documented_commands_fill_in_every_load_balancer_placeholder(
    tmp_path: Path, program: str, wanted: str
) -> None:
    (block,) = blocks("by-hand.md", f"ops/load_balancing/{program}")
    command = block.partition(" > ")[0]
    made = subprocess.run(
        ["bash", "-euc", command], cwd=ROOT, capture_output=True, text=True, check=True
    ).stdout
    assert wanted in made
    assert "@" not in made
    if program == "haproxy":
        (tmp_path / "made.cfg").write_text(re.sub(r"\bm\d:", "127.0.0.1:", made))
        check = [require_program("haproxy"), "-c", "-f", str(tmp_path / "made.cfg")]
        done = subprocess.run(check, capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stdout + done.stderr


def documented_commands() -> Iterator[tuple[str, str]]:
    """Yield every `ostraka` command in the documentation, from code blocks and inline code."""
    for page in PAGES:
        text = page.read_text()
        if page.name == "configuration.md":
            continue  # made from the same source
        for block in re.findall(r"```sh\n(.*?)```", text, re.DOTALL):
            for line in block.replace("\\\n", " ").splitlines():
                if at := re.search(
                    r"(?:^|-- |\s)(ostraka (?:node|gateway|keeper|serve|admin) .*)", line
                ):
                    yield page.name, at[1].partition(" #")[0].strip()
        for words in re.findall(r"`(ostraka (?:admin|serve|node|gateway|keeper) [^`]+)`", text):
            yield page.name, words


def test_commands_that_pages_name_exist() -> None:
    for page, line in documented_commands():
        words = shlex.split(line.replace("…", " "))
        if any(name.startswith(f"{' '.join(words)} ") for name in COMMANDS):
            continue  # a group of commands, named as such
        command, rest = command_of(words)
        known = {name for parameter in command.params for name in parameter.opts}
        assert {word for word in rest if word.startswith("--")} <= known | {"--help"}, (page, line)


def test_documented_commands_are_found() -> None:
    assert len(list(documented_commands())) > 15
    with pytest.raises(AssertionError):
        command_of(["ostraka", "admin", "drive", "paint"])


def test_files_that_pages_name_exist() -> None:
    for page in PAGES:
        text = page.read_text()
        for name in re.findall(r"\]\((?!\w+:)([^)#]+)", text):
            assert (page.parent / name).exists(), (page.name, name)
        for name in re.findall(PATH, text):
            assert (ROOT / name).exists() or list(ROOT.glob(f"{name}*")), (page.name, name)
        for name in re.findall(r"`([\w-]+\.md)`", text):
            places = (page.parent / name, DOCS / name, ROOT / "ops/runbooks" / name, ROOT / name)
            assert any(place.exists() for place in places), (page.name, name)


def test_pages_that_the_source_names_exist() -> None:
    """`make docs` checks the links in pages. This covers messages, comments and the chart."""
    sources = [
        path
        for name in ("placement", "storage_node", "gateway", "ops", "helm")
        for path in (ROOT / name).rglob("*")
        if path.suffix in {".py", ".toml", ".yaml", ".tpl", ".txt", ".html", ".cfg", ".conf"}
    ]
    named = {
        (page, anchor, str(source))
        for source in sources
        for page, anchor in re.findall(PAGE_AND_ANCHOR, source.read_text())
    }
    assert len(named) > 50
    pages = {page.name: page for page in PAGES}
    for page, anchor, source in named:
        assert page in pages, (page, source)
        if anchor:
            headings = re.findall(r"^#+ (.+)", pages[page].read_text().lower(), re.MULTILINE)
            anchors = {re.sub(r"[^\w -]", "", heading).replace(" ", "-") for heading in headings}
            assert anchor in anchors, (page, anchor, source)


def test_the_readme_leads_to_every_page() -> None:
    text = (ROOT / "README.md").read_text()
    assert [page.name for page in DOCS.glob("*.md") if f"(ops/docs/{page.name})" not in text] == []


def test_the_table_of_failure_domains_adds_up() -> None:
    text = (DOCS / "sizing.md").read_text()
    rows = re.findall(r"^\| (\d+) \| (\d+) \| (\d+) \| (\d+) \| (\d+) \|$", text, re.MULTILINE)
    assert len(rows) >= 5
    for row in rows:
        hosts, *borne = map(int, row)
        for (k, m), documented in zip(((2, 1), (4, 2), (8, 3), (10, 4)), borne, strict=True):
            assert documented == m // -(-(k + m) // hosts), (hosts, k, m)


def test_the_readme_gives_the_ratios_of_both_measured_hosts() -> None:
    def cases(heading: str) -> dict[str, list[str]]:
        return {row[0]: row for row in table_rows(section(DOCS / "performance.md", heading))}

    rows = table_rows(section(ROOT / "README.md", "Performance"))
    assert rows
    for case, store, one, three in rows:
        offset = ("MinIO", "Garage").index(store)
        for ratios, heading, column in ((one, "One machine", 1), (three, "Three machines", 4)):
            xeon = cases(heading)[case][2 + offset].split()[0]
            epyc = cases("Other hosts")[case][column + offset]
            assert ratios.split("–") == sorted({epyc, xeon}, key=float), (case, store, heading)


def test_the_readme_of_ops_lists_each_directory_once() -> None:
    listed = re.findall(r"`(\w+)/`", (ROOT / "ops/README.md").read_text())
    files = (path.relative_to(ROOT / "ops") for path in ROOT.glob("ops/*/**/*.*"))
    assert sorted(listed) == sorted({f.parts[0] for f in files if "__pycache__" not in f.parts})
