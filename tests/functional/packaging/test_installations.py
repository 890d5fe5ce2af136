"""Each way to install Ostraka gives a store that serves objects and the console.

The ways are each file of `make dist`, a git URL, and a clone on conda-forge's Python. These tests
need a package index.
"""

import functools
import json
import os
import shutil
import subprocess
import sys
import sysconfig
import zipfile
from pathlib import Path

import pytest

from tests.functional.packaging.installed_store import (
    WITHOUT_VARIABLES,
    check_imports,
    check_serving,
)
from tests.support.checkout import copy_checkout
from tests.support.compiled_sources import PACKAGES
from tests.support.releases import LAST_RELEASE, RELEASE_0_2, extract_release
from tests.support.skips import require_tool
from tests.support.store_process import StoreProcess
from tests.tools.recipes import CONDA_PYTHON, DEBIAN_PYTHON

ROOT = Path(__file__).parents[3]

PLUGIN_TEST = """
from urllib.request import urlopen

def test_store(ostraka_endpoint, ostraka_bucket):
    assert urlopen(f"{ostraka_endpoint}/minio/health/cluster").status == 200
"""

pytestmark = [pytest.mark.soak, pytest.mark.timeout(1200)]


def install(
    python: Path | str, folder: Path, source: Path | str, has_compiler: bool = True
) -> Path:
    """Install into a new virtual environment, as the README says, and return its `bin`."""
    subprocess.run([python, "-m", "venv", folder], check=True)
    environment = {name: value for name, value in os.environ.items() if name != "PYTHONPATH"}
    if not has_compiler:
        environment["CC"] = str(folder / "no-compiler")
    command: list[str | Path] = [folder / "bin/pip", "install", "--quiet", source]
    subprocess.run(command, cwd=folder, env=environment, check=True)
    return folder / "bin"


def check_store(programs: Path, *, is_native: bool) -> None:
    folder = programs.parent
    assert bool(list(folder.glob("lib/*/site-packages/gateway/s3/*.so"))) == is_native
    launcher = (*WITHOUT_VARIABLES, f"--chdir={folder}")
    check_imports(launcher, folder)
    options = ("--console-port", "0")
    check_serving(
        StoreProcess(folder / "store", options, launcher=launcher, program=programs / "ostraka")
    )


def test_a_clone_serves_on_conda_forges_python_without_a_compiler(tmp_path):
    python = require_tool(CONDA_PYTHON) / "bin/python"
    clone = copy_checkout(tmp_path / "clone")
    programs = install(python, tmp_path / "env", clone, has_compiler=False)
    shutil.rmtree(clone)
    check_store(programs, is_native=False)


@pytest.mark.parametrize("commit", [RELEASE_0_2, LAST_RELEASE])
def test_an_upgrade_from_the_same_clone_leaves_no_module_of_the_old_release(tmp_path, commit):
    """Replace the environment, as the upgrade guide says for a new version of Python."""
    clone = extract_release(commit, tmp_path / "clone")
    programs = install(DEBIAN_PYTHON, tmp_path / "env", clone)
    launcher = (*WITHOUT_VARIABLES, f"--chdir={tmp_path}")
    store = StoreProcess(tmp_path / "store", launcher=launcher, program=programs / "ostraka")
    body = os.urandom(1 << 20)
    try:
        store.start(timeout_seconds=300).client().create_bucket(Bucket="old")
        store.client().put_object(Bucket="old", Key="a", Body=body)
        assert store.stop() == 0
        # An earlier build with the same Python would have left its modules here.
        built = clone / f"build/lib.{sysconfig.get_platform()}-{sys.implementation.cache_tag}"
        built.mkdir(parents=True)
        for package in PACKAGES:
            (clone / package).rename(built / package)
        (tmp_path / "env").rename(tmp_path / "earlier-env")
        install(sys.executable, tmp_path / "env", copy_checkout(clone))
        (installed,) = tmp_path.glob("env/lib/*/site-packages")
        modules = [path for name in PACKAGES for path in installed.glob(f"{name}/**/*.py")]
        assert len(modules) > 500
        assert [
            path for path in modules if not (clone / path.relative_to(installed)).exists()
        ] == []
        s3 = store.start(timeout_seconds=300).client()
        is_equal = s3.get_object(Bucket="old", Key="a")["Body"].read() == body
        assert is_equal
    finally:
        store.kill()


def test_a_git_url_serves_with_the_ldap_extra(tmp_path):
    """Install the last commit, which shows that no file that the product needs is untracked."""
    commit = subprocess.check_output(["git", "rev-parse", "HEAD"], cwd=ROOT, text=True).strip()
    url = f"git+file://localhost{ROOT}@{commit}"  # Debian's pip rejects a URL without a host
    programs = install(sys.executable, tmp_path, f"ostraka[ldap] @ {url}")
    (origin,) = tmp_path.glob("lib/*/site-packages/ostraka-*.dist-info/direct_url.json")
    assert json.loads(origin.read_text())["vcs_info"]["commit_id"] == commit
    subprocess.run([programs / "python", "-I", "-c", "import gateway.ldap.connection"], check=True)
    check_store(programs, is_native=True)


@pytest.fixture(scope="module")
def dist(tmp_path_factory):
    folder = tmp_path_factory.mktemp("dist")
    subprocess.run([ROOT / "ops/packaging/wheels/build.sh", sys.executable, folder], check=True)
    return folder


@pytest.fixture(scope="module")
def install_once(tmp_path_factory):
    """Return a function that installs a file, or returns the `bin` of its earlier installation."""
    return functools.cache(
        lambda file: install(sys.executable, tmp_path_factory.mktemp("env"), file)
    )


@pytest.mark.parametrize(
    ("pattern", "is_native"),
    [("*-cp315-abi3-manylinux_*.whl", True), ("*-py3-none-any.whl", False), ("*.tar.gz", True)],
)
def test_each_distribution_serves(dist, install_once, pattern, is_native):
    (file,) = dist.glob(f"ostraka-{pattern}")
    if file.suffix == ".whl":
        with zipfile.ZipFile(file) as wheel:
            assert [name for name in wheel.namelist() if "pytest_" in name] == []
    check_store(install_once(file), is_native=is_native)


@pytest.mark.parametrize("pattern", ["*-py3-none-any.whl", "*.tar.gz"])
def test_each_distribution_of_the_plugin_provides_a_store(dist, install_once, tmp_path, pattern):
    (file,) = dist.glob(f"pytest_ostraka-{pattern}")
    programs = install(sys.executable, tmp_path / "env", file)
    assert not list(tmp_path.glob("env/lib/*/site-packages/ops"))
    (tmp_path / "test_user.py").write_text(PLUGIN_TEST)
    (wheel,) = dist.glob("ostraka-*-py3-none-any.whl")
    environment = {"PATH": f"{install_once(wheel)}:{os.defpath}"}
    subprocess.run([programs / "pytest", "-q"], cwd=tmp_path, env=environment, check=True)
