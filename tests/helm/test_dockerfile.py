"""Lints the Dockerfile and runs its steps without an engine.

Paths of the image are paths below that folder; nothing but what the file copies gets there.
"""

import hashlib
import json
import os
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
import tomllib
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.helm.certificate import make_certificate
from tests.helm.toolbox import toolbox_or_skip
from tests.support.store_process import CLEAN_ENVIRONMENT, StoreProcess

ROOT = Path(__file__).parents[2]
DOCKERFILE = ROOT / "Dockerfile"
PLACES = ("/opt/ostraka", "/opt/data", "/src")


@dataclass(frozen=True)
class Step:
    """One Dockerfile instruction with its arguments."""

    name: str
    words: str


def stages() -> list[list[Step]]:
    """Instructions of each stage, continued lines joined, comments left out."""
    lines = [
        line for line in DOCKERFILE.read_text().splitlines() if line and not line.startswith("#")
    ]
    text = "\n".join(lines).replace("\\\n", " ")
    found: list[list[Step]] = []
    for line in text.splitlines():
        name, _, words = line.partition(" ")
        if name == "FROM":
            found.append([])
        if found:
            found[-1].append(Step(name, re.sub(r" +", " ", words.strip())))
    return found


def steps_of_default_image() -> list[Step]:
    """Return the instructions of the last stage, after those of the stage that it extends."""
    *earlier, last = stages()
    (extended,) = (stage for stage in earlier if stage[0].words.endswith(f" AS {last[0].words}"))
    return [*extended, *last]


def words_of(name: str) -> list[str]:
    """Return the arguments of each instruction with this name in the default image."""
    return [step.words for step in steps_of_default_image() if step.name == name]


def copied_sources() -> set[str]:
    """Return the repository paths that the first stage copies."""
    copies = [step.words.split(" ") for step in stages()[0] if step.name == "COPY"]
    return {source for words in copies for source in words[:-1]}


@pytest.mark.timeout(900)  # the tools may have to be fetched first
def test_the_linter_has_no_complaint() -> None:
    hadolint = toolbox_or_skip() / "hadolint"
    done = subprocess.run(
        [str(hadolint), "--no-color", str(DOCKERFILE)], capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr


def test_the_image_runs_without_root_and_heals_itself_by_liveness() -> None:
    (user,) = words_of("USER")
    assert int(user.partition(":")[0]) > 0
    (check,) = words_of("HEALTHCHECK")
    assert "ops.processes.liveness" in check
    assert words_of("RUN") == [], "the default image is only copied together"


def test_only_what_is_copied_may_reach_the_builder() -> None:
    allowed = {
        line.removeprefix("!")
        for line in (ROOT / ".dockerignore").read_text().splitlines()
        if line.startswith("!")
    }
    assert copied_sources() == allowed
    assert "\n*\n" in (ROOT / ".dockerignore").read_text()


def test_all_that_the_package_holds_reaches_the_builder() -> None:
    """A file that is missing from the build context fails the build."""
    packaged = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["setuptools"]
    files = {path.split("/")[0] for paths in packaged["data-files"].values() for path in paths}
    copied = {source.split("/")[0] for source in copied_sources()}
    assert files <= copied


@pytest.fixture(scope="module")
def image() -> Iterator[Path]:
    """The directory in which the steps of the first stage have run."""
    # other users cannot enter pytest's directories
    folder = Path(tempfile.mkdtemp(prefix="ostraka-image-"))
    folder.chmod(0o755)
    python = folder / "python"
    python.mkdir()
    (python / "python").symlink_to(sys.executable)
    build(folder)
    yield folder
    shutil.rmtree(folder)


def build(folder: Path) -> None:
    """Run the steps of the first stage; the sources are gone afterwards, as they are in the image."""
    work = folder / "src"
    work.mkdir()
    environment = {"PATH": os.environ["PATH"], "HOME": str(folder), "LANG": "C.UTF-8"}
    if "PIP_INDEX_URL" in os.environ:
        environment["PIP_INDEX_URL"] = os.environ["PIP_INDEX_URL"]
    environment["PATH"] = f"{folder / 'python'}:{environment['PATH']}"
    for step in stages()[0]:
        if step.name == "COPY":
            *sources, target = step.words.split(" ")
            for source in sources:
                _copy(ROOT / source, work / target, into=target == "./")
        elif step.name == "RUN":
            command = step.words
            if command.startswith("apt-get "):
                continue  # the test must not change this machine, and uses its compiler
            for place in PLACES:
                command = command.replace(place, str(folder) + place)
            if os.getuid() != 0:
                command = command.replace("-o 10001 -g 10001", "")
            done = subprocess.run(
                ["/bin/sh", "-ec", command],
                cwd=work,
                env=environment,
                capture_output=True,
                text=True,
                check=False,
                timeout=600,
            )
            assert done.returncode == 0, f"{step.words}\n{done.stdout}{done.stderr}"
        else:
            assert step.name in ("FROM", "WORKDIR", "ENV"), step
    shutil.rmtree(work)


def open_to_all(path: str) -> bool:
    """Return whether every user can reach a path. pyenv may be in root's private home directory."""
    real = Path(os.path.realpath(path))
    return all(parent.stat().st_mode & 0o001 for parent in (real, *real.parents))


def _copy(source: Path, target: Path, *, into: bool) -> None:
    target.parent.mkdir(parents=True, exist_ok=True)
    if source.is_dir():
        shutil.copytree(
            source, target, ignore=shutil.ignore_patterns("__pycache__", "*.pyc", "*.so")
        )
    else:
        shutil.copy(source, target / source.name if into else target)


def as_its_user(image: Path) -> list[str]:
    """Return a command prefix that switches to the image's user, or nothing if that is not
    permitted.
    """
    if os.getuid() != 0 or not open_to_all(str(image / "python" / "python")):
        return []
    user, group = words_of("USER")[0].split(":")
    return ["setpriv", f"--reuid={user}", f"--regid={group}", "--clear-groups"]


READ_ONLY = """
mount --bind "$1" "$1"
mount -o remount,bind,ro "$1"
for folder in "$2" "$3"; do
    mount --bind "$folder" "$folder"
    mount -o remount,bind,rw "$folder"
done
mount -o remount,bind,ro /
for folder in "$1" / /usr; do
    if touch "$folder/written" 2>/dev/null; then exit 1; fi
done
shift 3
exec "$@"
"""
"""A script that makes everything read-only except the data and a temporary directory."""


def in_a_read_only_root(image: Path, data: Path) -> list[str]:
    """Return a command prefix that leaves only the data and /tmp writable, if namespaces are
    permitted.
    """
    temporary = image / "tmp"
    temporary.mkdir(exist_ok=True)
    temporary.chmod(0o1777)
    names = [str(image), str(data), str(temporary)]
    prefix = ["unshare", "--mount", "/bin/sh", "-ec", READ_ONLY, "sh", *names]
    usable = subprocess.run([*prefix, "true"], capture_output=True, check=False)
    return prefix if usable.returncode == 0 else []


@contextmanager
def serving(
    image: Path, data: Path, before: list[str], *more: str
) -> Iterator[tuple[StoreProcess, int]]:
    """Run the image's command on a directory, and yield the store and its admin port."""
    command, directory, *options = json.loads(words_of("CMD")[0])
    assert (command, directory) == ("serve", "/var/lib/ostraka")
    program = [*before, *as_its_user(image), str(image / "opt" / "ostraka" / "bin" / "ostraka")]
    store = StoreProcess(data)
    store._stdout, output = os.pipe()
    store.process = subprocess.Popen(
        [
            *program, "serve", str(data), *options, "--port", "0", "--admin-port", "0",
            "--workers", "1", *more,
        ],
        stdout=output,
        stderr=output,
        cwd="/",
        env={
            **CLEAN_ENVIRONMENT,
            "PYTHONDONTWRITEBYTECODE": "1",
            "HOME": "/nonexistent",
            "TMPDIR": str(image / "tmp"),
        },
        start_new_session=True,
    )  # fmt: skip
    os.close(output)
    try:
        for _ in range(150):
            store.read(0.2)
            if "my-bucket" in store.output or store.process.poll() is not None:
                break
        assert "my-bucket" in store.output, store.output
        found = re.search(r"^ready (\S+)\nadmin https?://\S+:(\d+)", store.output, re.MULTILINE)
        assert found is not None
        store.endpoint = found[1]
        yield store, int(found[2])
    finally:
        store.kill()


def is_healthy(image: Path, port: int) -> bool:
    """Run the image's health check against a port."""
    check = json.loads(words_of("HEALTHCHECK")[0].partition("CMD ")[2])
    python = str(image / "opt" / "ostraka" / "bin" / check[0])
    words = [*check[1:], str(port)]  # other stores may run on this machine
    return subprocess.run([python, *words], check=False, cwd="/").returncode == 0


@pytest.mark.soak
@pytest.mark.timeout(900)
def test_the_steps_make_a_program_that_serves_and_writes_nothing_but_its_data(image: Path) -> None:
    """The store runs from the image's files only, as the image's user if the test runs as root."""
    data = image / "opt" / "data"
    before = in_a_read_only_root(image, data)
    with serving(image, data, before) as (store, port):
        assert is_healthy(image, port)
        with urllib.request.urlopen(f"http://127.0.0.1:{port}/health/ready", timeout=5):
            pass
        owner = 10001 if as_its_user(image) else os.getuid()
        assert (data / "credentials.json").stat().st_uid == owner
        s3 = store.client()
        s3.create_bucket(Bucket="of-clay")
        s3.put_object(Bucket="of-clay", Key="k", Body=b"x" * 3_000_000)
        assert s3.get_object(Bucket="of-clay", Key="k")["Body"].read() == b"x" * 3_000_000
    assert not is_healthy(image, port), "nobody listens there any more"
    assert shlex.split(words_of("ENTRYPOINT")[0].strip("[]")) == ["ostraka"]
    if not before:
        pytest.skip("a read-only root needs a mount namespace; all else was tested")


@pytest.mark.soak
@pytest.mark.timeout(900)
def test_the_health_check_understands_tls(image: Path) -> None:
    """The check passes whatever name the certificate has."""
    data = image / "opt" / "secured"
    certificate, key = make_certificate(image, "DNS:s3.example.org")
    key.chmod(0o644)  # made for this test alone
    data.mkdir(mode=0o777)
    data.chmod(0o777)
    tls = ("--tls-cert", str(certificate), "--tls-key", str(key))
    (image / "tmp").mkdir(exist_ok=True)
    with serving(image, data, [], *tls) as (store, port):
        assert is_healthy(image, port)
        assert "admin https://" in store.output
        store.read(0.5)
        assert "Traceback" not in store.output


@pytest.mark.soak
@pytest.mark.timeout(900)
def test_the_same_sources_give_the_same_files(image: Path) -> None:
    first = digests(image / "opt" / "ostraka")
    shutil.rmtree(image / "opt" / "ostraka")
    build(image)
    second = digests(image / "opt" / "ostraka")
    assert any(name.endswith(".pyc") for name in first)
    assert {name for name in first | second if first.get(name) != second.get(name)} == set()


def digests(folder: Path) -> dict[str, str]:
    """Return the digest of every file below a directory, by relative path."""
    return {
        str(path.relative_to(folder)): hashlib.sha256(path.read_bytes()).hexdigest()
        for path in folder.rglob("*")
        if path.is_file()
    }
