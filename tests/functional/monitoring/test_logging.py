"""Tests `--log-level` and `--log-format` with real processes."""

import json
import os
import re
import signal
import subprocess
import sys
from datetime import datetime
from pathlib import Path

import pytest

from tests.support.machines import START_SECONDS, killed_at_the_end, new_machines
from tests.support.store_process import StoreProcess, processes_of
from tests.support.waiting import eventually

pytestmark = pytest.mark.slow

OPTIONS = ("--workers", "1", "--drives", "3")
ROOT_KEYS = {"OSTRAKA_ROOT_ACCESS_KEY": "ROOTKEY", "OSTRAKA_ROOT_SECRET_KEY": "not-for-any-log"}
FIELDS = {"time", "level", "logger", "role", "message"}
PROGRAM = """
import logging, sys, warnings
from ops.config.log_options import LogFormat, LogLevel, LogOptions
from ops.processes.output import configure_logging

level = LogLevel(sys.argv[1]) if sys.argv[1] else None
configure_logging(LogOptions(log_level=level, log_format=LogFormat(sys.argv[2])), "node")
for name in ("ostraka.test", "library"):
    for number in (logging.DEBUG, logging.INFO, logging.WARNING, logging.ERROR):
        logging.getLogger(name).log(number, "number %d", number)
if sys.argv[2] == "json":
    logging.getLogger("ostraka.test").error("two\\nlines", exc_info=KeyError("handled"))
    warnings.warn("careful")
    raise ValueError("uncaught")
"""


def log_lines(level: str, log_format: str) -> list[str]:
    command = [sys.executable, "-c", PROGRAM, level, log_format]
    return subprocess.run(command, capture_output=True, text=True, check=False).stderr.splitlines()


def json_entries(output: str) -> list[dict[str, str]]:
    lines = output.split("\n")[:-1]  # the last line may be incomplete
    return [json.loads(line) for line in lines if line.startswith("{")]


@pytest.mark.parametrize(
    ("level", "ours", "libraries"),
    [
        ("", [30, 40], [30, 40]),
        ("debug", [10, 20, 30, 40], [30, 40]),
        ("info", [20, 30, 40], [30, 40]),
        ("error", [40], [40]),
    ],
)
def test_the_level_never_enables_the_debug_output_of_libraries(level, ours, libraries):
    pattern = re.compile(r"\d{4}-\d\d-\d\d [\d:,]+ [A-Z]+ (\S+) number (\d+)")
    logged = pattern.findall("\n".join(log_lines(level, "text")))
    assert [int(number) for name, number in logged if name == "ostraka.test"] == ours
    assert [int(number) for name, number in logged if name == "library"] == libraries


def test_json_has_one_object_per_line_even_for_tracebacks_and_warnings():
    *plain, handled, warning, crash = map(json.loads, log_lines("", "json"))
    assert all(entry.keys() == FIELDS for entry in plain)
    assert datetime.fromisoformat(plain[0].pop("time")).tzname() == "UTC"
    assert plain[0] == {
        "level": "warning",
        "logger": "ostraka.test",
        "role": "node",
        "message": "number 30",
    }
    assert (handled["message"], handled["exception"]) == ("two\nlines", "KeyError: 'handled'")
    assert "careful" in warning["message"]
    assert crash["exception"].endswith("ValueError: uncaught")


def test_serve_passes_the_options_to_its_children_and_logs_no_secret(tmp_path: Path):
    environment = ROOT_KEYS | {"OSTRAKA_LOG_FORMAT": "json"}
    store = StoreProcess(tmp_path / "data", (*OPTIONS, "--log-level", "debug"), environment)
    try:
        store.start()
        client = store.client()
        client.create_bucket(Bucket="logged")
        client.put_object(Bucket="logged", Key="key", Body=b"body")
        client.close()
        store.admin("status")
        os.kill(processes_of(store, "worker")[0], signal.SIGKILL)

        def reports_the_exit():
            store.read(0.1)
            return "starting it again" in store.output

        eventually(reports_the_exit, 30)
        store.stop()
    finally:
        store.kill()
    entries = json_entries(store.output)
    assert all(
        entry.keys() >= FIELDS and entry["logger"].startswith("ostraka.") for entry in entries
    )
    sources = {(entry["role"], entry["level"]) for entry in entries}
    assert ("serve", "error") in sources
    assert sources & {("storage", "info"), ("drives-1", "info")}
    assert "ostraka: " not in store.output
    assert "not-for-any-log" not in store.output
    assert "Signature=" not in store.output


def test_up_passes_the_options_to_its_children(tmp_path: Path):
    with killed_at_the_end(new_machines(tmp_path, 1)) as (machine,):
        machine.environment = ROOT_KEYS
        machine.up("--machines", "1", "--log-level", "debug", "--log-format", "json")
        machine.await_output("ready http://")
        eventually(lambda: '"role": "keeper"' in machine.output, START_SECONDS)
        assert all(entry.keys() >= FIELDS for entry in json_entries(machine.output))
        assert "not-for-any-log" not in machine.output
