"""Installs the programs that the tests need: `make tools`.

This module and its imports use only the standard library, because the compiler that they install
must be there before the project's own environment is set up.
"""

import argparse
import sys
from concurrent.futures import ThreadPoolExecutor

from tests.tools import debian, recipes
from tests.tools.cache import BIN, InstallFailed, Tool


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python3 -m tests.tools", description=__doc__)
    parser.add_argument(
        "set",
        choices=("compiler", "ci", "all"),
        help="compiler: what the set-up of .venv needs; ci: also what `make test` and `make faults`"
        " need; all: also what `make soak` needs",
    )
    return parser.parse_args()


def install(tool: Tool) -> bool:
    """Install a tool, and return whether that succeeded. Failures are printed."""
    try:
        if not tool.is_installed():
            print(f"installing {tool.name}", flush=True)
        tool.install()
    except InstallFailed as error:
        print(f"{tool.name} was not installed: {error}", file=sys.stderr, flush=True)
        return False
    return True


def install_packages(packages: tuple[str, ...]) -> bool:
    """Install Debian packages, and return whether that succeeded. Failures are printed."""
    try:
        if missing := debian.find_missing(packages):
            print("installing Debian's", *missing, flush=True)
            debian.install(missing)
    except InstallFailed as error:
        print(f"Debian's packages were not installed: {error}", file=sys.stderr, flush=True)
        return False
    return True


def main() -> int:
    name = parse_arguments().set
    if name == "compiler":
        return 0 if install_packages(recipes.COMPILER_PACKAGES) else 1
    packages, tools = recipes.CI_PACKAGES, recipes.CI_TOOLS
    if name == "all":
        packages, tools = packages + recipes.SOAK_PACKAGES, tools + recipes.SOAK_TOOLS
    with ThreadPoolExecutor(1) as background:
        etcd = background.submit(install, recipes.ETCD)  # takes as long as the rest of the CI set
        results = [install_packages(packages), *map(install, tools), etcd.result()]
    if not all(results):
        return 1
    print(f"the tools are installed; the tests find them in {BIN}")
    return 0


if __name__ == "__main__":
    sys.exit(main())
