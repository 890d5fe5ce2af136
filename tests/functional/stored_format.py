"""Archives of stores written by earlier versions, in `stores/VERSION.tar.xz`. To create one:

    git worktree add ../old COMMIT
    python -m tests.functional.stored_format ../old VERSION

Each archive holds a store that was stopped cleanly and one that was killed, each with a record of
everything that clients could read. Their keys were generated for the archive and are used nowhere
else.
"""

import json
import sys
import tarfile
import tempfile
from pathlib import Path

from tests.functional.store_contents import contents, fill
from tests.support.store_process import StoreProcess

STORES = Path(__file__).parent / "stores"
ENDINGS = ("stopped", "killed")
EXPECTED_FILE = "told.json"


def pack(source: Path, version: str) -> None:
    """Write both stores with the version checked out in `source`, and archive them."""
    with tempfile.TemporaryDirectory() as folder:
        for ending in ENDINGS:
            store = StoreProcess(
                Path(folder, ending),
                environment={"PYTHONPATH": str(source.resolve())},
                started_in=Path(folder),
            )
            try:
                user = fill(store.start())
                expected = {"contents": contents(store), "user": user}
                if ending == "stopped":
                    assert store.stop() == 0, store.output
            finally:
                store.kill()
            (store.directory / EXPECTED_FILE).write_text(json.dumps(expected))
        STORES.mkdir(exist_ok=True)
        with tarfile.open(STORES / f"{version}.tar.xz", "w:xz", preset=9) as archive:
            for path in sorted(Path(folder).rglob("*")):
                if path.is_dir() or path.is_file():  # no sockets
                    archive.add(path, path.relative_to(folder), recursive=False)


def unpack(archive: Path, folder: Path) -> None:
    """Extract both stores into a directory."""
    with tarfile.open(archive) as packed:
        if hasattr(tarfile, "data_filter"):  # from Python 3.11.4 on; 3.12 warns without
            packed.extraction_filter = tarfile.data_filter
        packed.extractall(folder)


if __name__ == "__main__":
    pack(Path(sys.argv[1]), sys.argv[2])
