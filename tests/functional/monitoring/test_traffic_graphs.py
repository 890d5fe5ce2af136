"""The request and size history that a store records."""

from pathlib import Path
from typing import Any

from tests.support.store_process import StoreProcess

SHOW_CURRENT_SLOT = {"ops.trends.traffic.SLOT_WRITE_DELAY_SECONDS": -30.0}
"""A constant that makes the current time slot visible immediately."""


def history_of(store: StoreProcess, span: str) -> Any:
    from ops.cli.admin.client import call

    return call(store.admin_url, store.directory, "GET", f"/api/v1/history?span={span}")


def test_request_history_survives_a_restart(tmp_path: Path) -> None:
    options = ("--workers", "1", "--drives", "1")
    store = StoreProcess(tmp_path / "data", options, constants=SHOW_CURRENT_SLOT)
    try:
        s3 = store.start().client()
        s3.create_bucket(Bucket="bucket")
        for _ in range(9):
            s3.put_object(Bucket="bucket", Key="k", Body=bytes(1000))
        store.metrics()  # collects the workers' counts, since the workers exit first
        assert store.stop() == 0
        store.start()
        for span in ("hour", "day", "month"):
            history = history_of(store, span)
            stored = sum(history["rates"]["received_bytes"]) * history["slot_seconds"]
            assert stored >= 9000, span
            assert max(history["rates"]["most_seconds"]) > 0
            assert history["full_in_seconds"] is None
    finally:
        store.kill()
