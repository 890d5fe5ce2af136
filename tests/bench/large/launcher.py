"""Runs an `ostraka` command with overridden constants, and optionally counts its header reads.

The fork server of the tests would hide the time to start, and add all modules to the memory of every
process. Here, a module is changed only if the command imports it.
"""

import json
import os
import sys
from collections.abc import Mapping, Sequence
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from types import ModuleType

from placement.runtime.system_calls import die_with_parent

COMMAND = (sys.executable, "-P", __file__)
CONSTANTS = "BENCH_CONSTANTS"
"""The variable with a JSON object of module constants, by qualified name."""
HEADER_LOG = "BENCH_HEADER_LOG"
"""The variable with the file that gets one byte for each shard header that is read."""
SNAPSHOT_HEADER, OTHER_HEADER = b"s", b"o"


class OverridingFinder:
    """An import hook that sets a module's constants before any other module can copy them."""

    def __init__(self, constants: Mapping[str, float]) -> None:
        self._by_module: dict[str, dict[str, float]] = {}
        for path, value in constants.items():
            module, _, name = path.rpartition(".")
            self._by_module.setdefault(module, {})[name] = value

    def find_spec(
        self, name: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        if (values := self._by_module.get(name)) is None:
            return None

        class Loader(SourceFileLoader):
            def exec_module(self, module: ModuleType) -> None:
                super().exec_module(module)
                vars(module).update(values or {})

        spec = PathFinder.find_spec(name, path, target)
        assert spec is not None, name
        spec.loader = Loader(name, str(spec.origin))
        return spec


def log_header_reads(path: str) -> None:
    from gateway.metadata.keys import SNAPSHOT_PARTS
    from storage_node.drive import reader
    from storage_node.formats.shard import decode_envelope
    from storage_node.index.shard_location import read_envelope

    log = os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o600)

    def read_and_log(*arguments):
        if (envelope := read_envelope(*arguments)) is None:
            return None
        is_snapshot = decode_envelope(envelope).owner_key.startswith(SNAPSHOT_PARTS)
        os.write(log, SNAPSHOT_HEADER if is_snapshot else OTHER_HEADER)
        return envelope

    vars(reader).update(read_envelope=read_and_log)


if __name__ == "__main__":
    die_with_parent(os.getppid())
    sys.meta_path.insert(0, OverridingFinder(json.loads(os.environ.get(CONSTANTS, "{}"))))
    if HEADER_LOG in os.environ:
        log_header_reads(os.environ[HEADER_LOG])

    from ops.cli.main import main

    main()
