"""Tests the Helm chart under load on a real Kubernetes cluster: `make kube-test`."""

import argparse
import fcntl
import os
import signal
import sys
from collections.abc import Iterator
from contextlib import contextmanager

from tests.kube.cluster import PRIVATE, Cluster, choose_context, connect
from tests.kube.images import Builder, OfflineBuilder
from tests.kube.private_cluster import PrivateCluster
from tests.kube.private_layout import PRIVATE_LAYOUTS
from tests.kube.programs import (
    CACHE,
    REPOSITORY,
    CommandFailed,
    Unavailable,
    is_installed,
    log,
    require_root_and_debian_packages,
)
from tests.kube.release import LAYOUTS
from tests.kube.runner import Runner
from tests.kube.scenarios import SCENARIO_NAMES, plan

EXIT_UNAVAILABLE = 77
"""The exit status for a machine on which the tests cannot run, as in Automake's test protocol."""


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m tests.kube", description=__doc__)
    commands = parser.add_subparsers(dest="command", required=True)
    test = commands.add_parser("test", help="run scenarios")
    test.add_argument("--context", default="", help="kubeconfig context, or a private cluster")
    test.add_argument("--layout", nargs="+", choices=LAYOUTS, default=list(LAYOUTS))
    test.add_argument("--scenario", nargs="+", choices=SCENARIO_NAMES, default=SCENARIO_NAMES)
    test.add_argument("--keep", action="store_true", help="keep the namespaces and all logs")
    test.add_argument("--buildah", action="store_true", help="use buildah with a named context")
    for name, text in {
        "up": "start the private cluster, and leave it running",
        "down": "stop the private cluster",
        "image": "build this checkout, and load it into the private cluster",
        "run": "run a command in the private cluster",
    }.items():
        command = commands.add_parser(name, help=text)
        command.add_argument("--context", choices=PRIVATE_LAYOUTS, default=PRIVATE)
    commands.choices["run"].add_argument("program", nargs=argparse.REMAINDER)
    return parser.parse_args()


def stop_unless_in_use(context: str) -> bool:
    CACHE.mkdir(parents=True, exist_ok=True)
    with (CACHE / f"{context}-users.lock").open("w") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            log("The private cluster stays up, because a test is running in it.")
            return False
        PrivateCluster(context).stop()
        return True


@contextmanager
def open_cluster(context: str, *, keep: bool) -> Iterator[Cluster]:
    """Connect to a cluster. A private cluster that had to be started is stopped afterwards."""
    if context not in PRIVATE_LAYOUTS:
        with connect(context) as cluster:
            yield cluster
        return
    was_started = False
    try:
        with (CACHE / f"{context}-users.lock").open("w") as lock:
            fcntl.flock(lock, fcntl.LOCK_SH)
            was_started = PrivateCluster(context).start()
            with connect(context) as cluster:
                yield cluster
    finally:
        if was_started and not keep:
            stop_unless_in_use(context)


def choose_builder(context: str, *, use_buildah: bool) -> Builder:
    if context in PRIVATE_LAYOUTS:
        PrivateCluster(context).prepare()
        return OfflineBuilder()
    for program in ("kubectl", "helm", "buildah" if use_buildah else "docker"):
        if not is_installed(program):
            raise Unavailable(f"{program} is not in PATH. Install it and try again.")
    if use_buildah:
        require_root_and_debian_packages()
        return OfflineBuilder()
    return Builder()


def run_scenarios(options: argparse.Namespace) -> bool:
    context = choose_context(options.context)
    parts = plan(options.layout, options.scenario)
    if not parts:
        sys.exit("None of these scenarios applies to these layouts. Choose another layout.")
    if context not in PRIVATE_LAYOUTS:
        parts = [part for part in parts if not part[2][0].is_private]
        if not parts:
            raise Unavailable("These scenarios run only in the private cluster.")
    builder = choose_builder(context, use_buildah=options.buildah)
    builder.ostraka(REPOSITORY)
    with open_cluster(context, keep=options.keep) as cluster:
        runner = Runner(cluster, builder, CACHE / "results", keep=options.keep)
        for layout, _, scenarios in parts:
            runner.run(LAYOUTS[layout], scenarios)
    print("", *runner.results, sep="\n")
    return all(result.has_passed for result in runner.results)


def load_images(context: str) -> None:
    builder = OfflineBuilder()
    with connect(context) as cluster:
        for prefix, image in (("", builder.ostraka(REPOSITORY)), ("etcd.", builder.etcd())):
            cluster.load(image)
            print(
                f"--set {prefix}image.repository={image.repository},{prefix}image.tag={image.tag}"
            )


def main() -> int:
    options = parse_arguments()
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # Clean up as after Ctrl-C.
    try:
        match options.command:
            case "test":
                return 0 if run_scenarios(options) else 1
            case "up":
                PrivateCluster(options.context).prepare()
                PrivateCluster(options.context).start()
            case "down":
                return 0 if stop_unless_in_use(options.context) else 1
            case "image":
                load_images(options.context)
            case "run":
                command = [*PrivateCluster(options.context).enter(), *(options.program or ["bash"])]
                os.execvp(command[0], command)
    except (Unavailable, CommandFailed) as error:
        print(error, file=sys.stderr)
        return EXIT_UNAVAILABLE if isinstance(error, Unavailable) else 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
