"""Source conventions: names, lengths, first lines, clocks, imports and dependencies."""

import ast
import io
import json
import re
import sys
import tokenize
import tomllib
from collections.abc import Iterator
from functools import cache
from graphlib import CycleError, TopologicalSorter
from importlib.metadata import packages_distributions
from pathlib import Path

import pytest
from packaging.requirements import Requirement

from ops.keeper.notifications.brokers.clients import REQUIREMENTS
from tests.conftest import LONGEST_FIRST, TESTS

ROOT = Path(__file__).parents[2]
PACKAGES = ("placement", "storage_node", "gateway", "ops")
LINES_MAX = 700
"""This limit may only be lowered. Aim for 400 lines."""
VAGUE_NAMES = {"utils", "util", "common", "helpers", "helper", "manager", "base", "misc"}
CLOCKS = {
    "time": {"time", "time_ns"},
    "random": None,
    "secrets": None,
    "uuid": {"uuid1", "uuid4"},
    "os": {"urandom"},
}
"""Modules and their names (None means all) that provide the time of day or randomness."""
CLOCK_DOOR = Path("placement/runtime/clock.py")
OPTIONAL_CALLS = re.compile(
    r"""ctypes\.(CDLL|cdll|PyDLL)|termios\.TIOCOUTQ|select\.EPOLLEXCLUSIVE|mmap\.MADV_\w+
    |os\.(memfd_create|pidfd_open|P_PIDFD|copy_file_range|splice|eventfd\w*|timerfd_\w+|preadv|pwritev
        |sendfile|posix_fallocate|O_DIRECT|O_TMPFILE|(RWF|MFD|CLONE)_\w+)
    |fcntl\.(F_\w*SEAL\w*|FICLONE\w*)|signal\.pidfd_send_signal|time\.CLOCK_BOOTTIME
    |socket\.(SO_(REUSEPORT|PEERCRED|INCOMING_CPU)|TCP_(?!NODELAY|KEEP)\w+)""",
    re.VERBOSE,
)
"""Names that some builds of Python lack, or calls that some kernels and sandboxes reject."""
OPTIONAL_CALL_DOORS = {
    Path("placement/runtime/system_calls.py"),
    Path("placement/runtime/malloc.py"),
}
LENIENT_PATH_CHECKS = {"exists", "is_dir", "is_file", "is_symlink"}
BROUGHT_BY_FASTAPI = {"pydantic"}
"""Dependencies that FastAPI installs and that are part of its interface."""


def source_files(*roots: str) -> list[Path]:
    return sorted(
        path.relative_to(ROOT)
        for root in roots
        for path in (ROOT / root).rglob("*.py")
        if "__pycache__" not in path.parts
    )


FILES = source_files(*PACKAGES)
PLUGIN_FILES = source_files("ops/pytest_plugin/pytest_ostraka")
ALL_FILES = source_files(*PACKAGES, "tests")


@cache
def text_of(path: Path) -> str:
    return (ROOT / path).read_text()


@cache
def tree(path: Path) -> ast.Module:
    return ast.parse(text_of(path), str(path))


@cache
def nodes_of(module: ast.Module) -> list[ast.AST]:
    return list(ast.walk(module))


@cache
def project() -> dict[str, object]:
    return tomllib.loads((ROOT / "pyproject.toml").read_text())


def uses_of_clocks(module: ast.Module) -> Iterator[str]:
    """Yield direct uses of the clock or of randomness, such as `time.time()`, and imports that hide
    them.
    """
    for node in nodes_of(module):
        match node:
            case ast.Attribute(value=ast.Name(id=owner), attr=name) if owner in CLOCKS:
                allowed = CLOCKS[owner]
                if allowed is None or name in allowed:
                    yield f"{owner}.{name} in line {node.lineno}"
            case ast.Attribute(value=ast.Name(id="datetime"), attr=("now" | "utcnow" | "today")):
                yield f"datetime.{node.attr} in line {node.lineno}"
            case ast.ImportFrom(module=owner) if owner in CLOCKS:
                allowed = CLOCKS[owner]
                for alias in node.names:
                    if allowed is None or alias.name in allowed:
                        yield f"{owner}.{alias.name} in line {node.lineno}"


def test_source_files_are_found() -> None:
    assert Path("placement/codec.py") in FILES
    assert Path("tests/conventions/test_source.py") in ALL_FILES


def test_files_are_short() -> None:
    assert [path for path in ALL_FILES if text_of(path).count("\n") > LINES_MAX] == []


def test_every_file_starts_with_a_docstring() -> None:
    silent = [path for path in ALL_FILES if not text_of(path).startswith(('"""', 'r"""'))]
    assert silent == []


def test_no_path_has_a_vague_name() -> None:
    assert [path for path in ALL_FILES if VAGUE_NAMES & set(re.split(r"\W|_", str(path)))] == []


def test_no_class_has_a_vague_name() -> None:
    vague = [
        f"{path}:{number}: {name}"
        for path in FILES
        for number, line in enumerate(text_of(path).splitlines(), 1)
        for name in re.findall(r"^\s*class (\w+)", line)
        if VAGUE_NAMES & {word.lower() for word in re.findall("[A-Z]+[a-z0-9]*", name)}
    ]
    assert vague == []


def test_time_and_randomness_come_from_the_clock_module() -> None:
    found = {path: list(uses_of_clocks(tree(path))) for path in FILES if path != CLOCK_DOOR}
    assert {path: uses for path, uses in found.items() if uses} == {}


def test_uses_of_clocks_are_recognised() -> None:
    seen = list(
        uses_of_clocks(
            ast.parse(
                "import time, random, os, datetime\n"
                "from time import time_ns, monotonic\nfrom random import shuffle\n"
                "time.time(); time.monotonic(); random.random(); os.urandom(4); os.getpid()\n"
                "datetime.now(); datetime.datetime.now()\n"
            )
        )
    )
    assert len(seen) == 6


def uses_of_optional_calls(module: ast.Module) -> Iterator[str]:
    for node in nodes_of(module):
        match node:
            case ast.Attribute(value=ast.Name(id=owner), attr=name):
                yield from filter(OPTIONAL_CALLS.fullmatch, [f"{owner}.{name}"])
            case ast.ImportFrom(module=source, names=aliases):
                names = [f"{source}.{alias.name}" for alias in aliases]
                yield from filter(OPTIONAL_CALLS.fullmatch, names)


def test_optional_system_calls_are_made_only_where_they_have_fallbacks() -> None:
    found = {path: list(uses_of_optional_calls(tree(path))) for path in FILES}
    assert {path for path, uses in found.items() if uses} == OPTIONAL_CALL_DOORS


def uses_of_lenient_path_checks(module: ast.Module) -> Iterator[str]:
    """Yield the checks of `pathlib` that hide errors. Those of an `entry` of `os.scandir` do not."""
    for node in nodes_of(module):
        match node:
            case ast.Call(func=ast.Attribute(value=owner, attr=name), args=[]):
                if name in LENIENT_PATH_CHECKS and ast.unparse(owner) != "entry":
                    yield f"{name} in line {node.lineno}"


def test_a_path_that_cannot_be_examined_is_not_taken_for_absent() -> None:
    """Use `placement.runtime.paths` instead. The examples cannot import it."""
    found = {path: list(uses_of_lenient_path_checks(tree(path))) for path in FILES}
    assert {path for path, uses in found.items() if uses} == {Path("ops/examples/mirror_bucket.py")}


def module_name(path: Path) -> str:
    parts = path.with_suffix("").parts
    return ".".join(parts[:-1] if parts[-1] == "__init__" else parts)


def imports_of(module: ast.Module, names: set[str]) -> Iterator[str]:
    """Yield the project modules that a module imports, including imports for type checking."""
    for node in nodes_of(module):
        if isinstance(node, ast.Import):
            yield from names.intersection(alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom) and node.module in names:
            for alias in node.names:
                name = f"{node.module}.{alias.name}"
                yield name if name in names else node.module


def test_no_modules_import_each_other() -> None:
    names = {module_name(path): path for path in FILES}
    imports = {
        name: set(imports_of(tree(path), set(names))) - {name} for name, path in names.items()
    }
    try:
        TopologicalSorter(imports).prepare()
    except CycleError as cycle:
        pytest.fail(" -> ".join(cycle.args[1]))


def test_there_are_no_todo_comments() -> None:
    """Check that no comment marks unfinished work."""
    postponed = re.compile(r"#.*\b(TODO|FIXME|XXX|HACK)\b")
    found = [
        f"{path}:{token.start[0]}: {token.string}"
        for path in ALL_FILES
        if postponed.search(text_of(path))  # a quick filter, which also matches strings
        for token in tokenize.generate_tokens(io.StringIO(text_of(path)).readline)
        if token.type == tokenize.COMMENT and postponed.search(token.string)
    ]
    assert found == []


def test_every_logger_is_named_under_ostraka() -> None:
    """`--log-level` applies only to the loggers under "ostraka"."""
    misnamed = [
        f"{path}: {name}"
        for path in FILES
        for name in re.findall(r'getLogger\((__name__|"[^"]*")', text_of(path))
        if not re.fullmatch(r'"ostraka(\.[\w.-]+)?"', name)
    ]
    assert misnamed == []


def test_every_package_is_typed_and_begins_with_a_docstring() -> None:
    for package in PACKAGES:
        assert (ROOT / package / "py.typed").is_file()
    for folder in {path.parent for path in FILES}:
        assert (ROOT / folder / "__init__.py").is_file(), folder


BROKERS = ("kafka", "nats", "amqp", "redis", "mqtt")
RUNTIME_EXTRAS = (*BROKERS, "cosi", "postgres", "ldap")


def test_every_dependency_gives_its_reason() -> None:
    text = (ROOT / "pyproject.toml").read_text()
    names = re.findall(r'^    "([A-Za-z0-9_-]+)[><=~!]=[^"]*",(.*)$', text, re.MULTILINE)
    declared = project()["project"]
    assert isinstance(declared, dict)
    optional = declared["optional-dependencies"].values()
    everything = [*declared["dependencies"], *(item for group in optional for item in group)]
    groups = project()["dependency-groups"]
    assert isinstance(groups, dict)
    everything += groups["docs"]
    everything = [item for item in everything if not item.startswith("ostraka[")]
    assert len(names) == len(everything)
    for name, rest in names:
        assert re.fullmatch(r" +# \S.{5,}", rest), f"{name} has no reason"


@pytest.mark.parametrize("name", ["run.txt", "all.txt", "test.txt", "docs.txt"])
def test_pinned_requirements_have_hashes_and_name_no_host(name: str) -> None:
    text = (ROOT / "requirements" / name).read_text()
    assert "://" not in text
    assert "index" not in text
    entries = re.split(r"^(?=\w)", text, flags=re.MULTILINE)[1:]
    assert len(entries) > 20
    assert all(re.match(r"[\w.-]+==\S", entry) and "--hash=sha256:" in entry for entry in entries)


def test_the_npm_lock_file_has_hashes_and_names_no_registry() -> None:
    packages = json.loads((ROOT / "tests/tools/grafana/package-lock.json").read_text())["packages"]
    assert "node_modules/@grafana/data" in packages
    for name, package in packages.items():
        assert not name or ("integrity" in package and "resolved" not in package), name


def test_the_pinned_versions_are_within_the_allowed_ranges() -> None:
    declared = project()["project"]
    assert isinstance(declared, dict)
    groups = (declared["dependencies"], *declared["optional-dependencies"].values())
    ranges = [Requirement(item) for group in groups for item in group]
    for file in (ROOT / "requirements").iterdir():
        for name, version in re.findall(r"^([\w.-]+)==(\S+)", file.read_text(), re.M):
            for allowed in ranges:
                if normal(allowed.name) == name:
                    assert version in allowed.specifier, f"{file.name}: {name} {version}"


def test_the_install_hints_for_broker_clients_match_the_extras() -> None:
    declared = project()["project"]
    assert isinstance(declared, dict)
    extras = {name: declared["optional-dependencies"][name] for name in BROKERS}
    assert {name: [hint] for name, hint in REQUIREMENTS.items()} == extras


def test_every_dependency_is_pinned() -> None:
    declared = project()["project"]
    assert isinstance(declared, dict)
    optional = declared["optional-dependencies"]
    for name, wanted in (
        ("run.txt", [*declared["dependencies"], *optional["build"]]),
        ("all.txt", [item for extra in RUNTIME_EXTRAS for item in optional[extra]]),
        ("test.txt", [*declared["dependencies"], *optional["build"], *optional["test"]]),
    ):
        pinned = set(re.findall(r"^([\w.-]+)==", (ROOT / "requirements" / name).read_text(), re.M))
        for item in wanted:
            distribution = re.match(r"[\w.-]+", item)
            assert distribution
            assert distribution[0].lower() in pinned, item


def imported_distributions(files: list[Path], own: tuple[str, ...]) -> dict[str, set[str]]:
    """Map each distribution to the files that import it, except for the packages in `own`."""
    of_module = packages_distributions()
    found: dict[str, set[str]] = {}
    for path in files:
        for node in nodes_of(tree(path)):
            names: list[str] = []
            if isinstance(node, ast.Import):
                names = [alias.name for alias in node.names]
            elif isinstance(node, ast.ImportFrom) and node.level == 0 and node.module:
                names = [node.module]
            for name in names:
                top = name.partition(".")[0]
                if top not in own and top not in sys.stdlib_module_names:
                    distribution = of_module.get(top, [top])[0]
                    found.setdefault(normal(distribution), set()).add(str(path))
    return found


def normal(distribution: str) -> str:
    return re.sub(r"[-_.]+", "-", distribution).lower()


def test_every_library_that_is_imported_is_a_dependency() -> None:
    """`make serve` installs no test tools, so the source must not import anything that only they
    bring. Broker clients, grpcio and asyncpg are extras and are imported on demand.
    """
    declared = project()["project"]
    assert isinstance(declared, dict)
    dependencies = set()
    extras = [item for name in RUNTIME_EXTRAS for item in declared["optional-dependencies"][name]]
    for item in (*declared["dependencies"], *extras):
        distribution = re.match(r"[\w.-]+", item)
        assert distribution
        dependencies.add(normal(distribution[0]))
    missing = imported_distributions([p for p in FILES if p not in PLUGIN_FILES], PACKAGES)
    for name in dependencies | BROUGHT_BY_FASTAPI:
        missing.pop(name, None)
    # The generator of the dashboards is not installed, and runs only in a checkout.
    assert {Path(file).parent for file in missing.pop("grafana-foundation-sdk")} == {
        Path("ops/dashboards")
    }
    assert missing == {}


def test_the_pytest_plugin_imports_only_pytest_and_the_users_boto3() -> None:
    assert imported_distributions(PLUGIN_FILES, ("pytest_ostraka",)).keys() == {"pytest", "boto3"}
    plugin = tomllib.loads((ROOT / "ops/pytest_plugin/pyproject.toml").read_text())["project"]
    assert [Requirement(item).name for item in plugin["dependencies"]] == ["pytest"]
    declared = project()["project"]
    assert isinstance(declared, dict)
    assert plugin["version"] == declared["version"]


def test_the_files_scheduled_first_exist() -> None:
    assert [name for name in LONGEST_FIRST if not (TESTS / name).is_file()] == []
