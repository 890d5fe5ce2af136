"""Archives of stores written by earlier versions, in `stores/NAME.tar.xz`. To create one:

    git worktree add ../old COMMIT
    python -m tests.functional.upgrades.stored_format ../old NAME KIND

KIND is `serve`, `history` for `serve` with bucket history, `extended` for `serve` with appends,
compression and drive classes, or `etcd` or `postgres` for a cluster with its records there. Clusters
go into `stores/clusters`.

| Name | Commit | Kind |
|---|---|---|
| 0.1.0 | b2b7d5b | serve |
| format-2 | 5d71307a | serve |
| format-3 | 3b6c4af5 | etcd |
| format-4 | 3b6c4af5 | postgres |
| format-5 | 3b6c4af5 | history |
| format-6 | 15f81247 | extended |
| format-7 | the commit that added the archive | extended |

Each archive holds a store that was stopped cleanly and one that was killed, each with a record of
everything that clients could read. Their keys were generated for the archive and are used nowhere
else.
"""

import json
import os
import shutil
import subprocess
import sys
import tarfile
import tempfile
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from tests.functional.store_contents import (
    contents,
    fill,
    fill_extended,
    fill_history,
    history_contents,
)
from tests.functional.upgrades.stored_cluster import StoredCluster
from tests.support.postgres_process import PostgresCluster
from tests.support.store_process import StoreProcess

STORES = Path(__file__).parent / "stores"
CLUSTERS = STORES / "clusters"
ENDINGS = ("stopped", "killed")
EXPECTED_FILE = "told.json"
KINDS = {
    "serve": STORES,
    "history": STORES,
    "extended": STORES,
    "etcd": CLUSTERS,
    "postgres": CLUSTERS,
}
"""The directory for the archives of each kind."""


def pack(source: Path, name: str, kind: str) -> None:
    """Write both stores with the version checked out in `source`, and archive them.

    Call this in a new process: the first command that it starts fixes the version of all others.
    """
    os.environ["PYTHONPATH"] = str(source.resolve())
    program = [sys.executable, "-P", "-c", "import ops; print(ops.__file__)"]
    assert subprocess.check_output(program, text=True).startswith(f"{source.resolve()}/")
    write = _write_cluster if KINDS[kind] is CLUSTERS else _write_store
    with tempfile.TemporaryDirectory() as folder:
        for ending in ENDINGS:
            expected = write(Path(folder, ending), kind, is_killed=ending == "killed")
            Path(folder, ending, EXPECTED_FILE).write_text(json.dumps(expected))
        KINDS[kind].mkdir(parents=True, exist_ok=True)
        with tarfile.open(KINDS[kind] / f"{name}.tar.xz", "w:xz", preset=9) as archive:
            for path in sorted(Path(folder).rglob("*")):
                if path.is_dir() or path.is_file():  # no sockets
                    archive.add(path, path.relative_to(folder), recursive=False)


def _write_store(directory: Path, kind: str, *, is_killed: bool) -> dict[str, Any]:
    store = StoreProcess(
        directory, environment={"PYTHONPATH": os.environ["PYTHONPATH"]}, started_in=directory.parent
    )
    try:
        expected: dict[str, Any] = {"user": fill(store.start())}
        if kind == "history":
            cursors = fill_history(store)
            expected |= {"cursors": cursors, "history": history_contents(store, cursors)}
        if kind == "extended":
            fill_extended(store)
        expected["contents"] = contents(store)
        if not is_killed:
            assert store.stop() == 0, store.output
    finally:
        store.kill()
    return expected


def _write_cluster(directory: Path, kind: str, *, is_killed: bool) -> dict[str, Any]:
    with ExitStack() as stack:
        postgres = stack.enter_context(PostgresCluster()) if kind == "postgres" else None
        cluster = StoredCluster(directory, postgres)
        stack.callback(cluster.stop)
        cluster.start()
        store = cluster.as_store()
        expected = {"user": fill(store), "contents": contents(store)}
        for name in ("gateway1", "keeper", "node1"):
            cluster.members[name].kill() if is_killed else cluster.members[name].stop()
        cluster.dump()
    for name in ("etcd1", "log"):
        shutil.rmtree(directory / name)
    (directory / "cluster.json").unlink()
    return expected


def unpack(archive: Path, folder: Path) -> None:
    """Extract both stores into a directory."""
    with tarfile.open(archive) as packed:
        packed.extractall(folder)


if __name__ == "__main__":
    pack(Path(sys.argv[1]), sys.argv[2], sys.argv[3])
