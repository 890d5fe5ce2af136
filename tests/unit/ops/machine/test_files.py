"""Damage to the small files in a machine's directory is repaired, or reported with a remedy."""

import hashlib
import json
import random
import ssl
import subprocess
import sys

import msgspec
import pytest

from ops.config.errors import ConfigError
from ops.machine import agent, certificates, file_repair
from ops.machine import directory as folder_module
from ops.machine.etcd.crashes import read_crashes
from ops.machine.file_repair import FileRepairMonitor, repair_files
from ops.machine.set_up import replace_ca
from tests.support.doubles.machine_directories import first_machine

RESTORED = ["machine.json", "state.json", "cluster.key", "tls/ca.crt", "tls/ca.key", "etcd.members"]
FLIPS = 25

pytestmark = pytest.mark.filterwarnings("ignore:Parsed a serial number")


@pytest.fixture
def folder(tmp_path, monkeypatch):
    for module in (file_repair, folder_module, agent):  # flushing would dominate the time
        monkeypatch.setattr(module, "write_durably", lambda path, data: path.write_bytes(data))
    made, _ = first_machine(tmp_path)
    key_hash = hashlib.sha256(made.cluster_key.read_bytes()).hexdigest()
    made.write_state(msgspec.structs.replace(made.state(), key_hash=key_hash))
    repair_files(made, pytest.fail)
    return made


def flips(content):
    bits = range(len(content) * 8)
    for bit in random.Random(1).sample(bits, min(FLIPS, len(bits))):
        damaged = bytearray(content)
        damaged[bit // 8] ^= 1 << bit % 8
        yield bytes(damaged)


def meaning_of(name, content):
    """Return what matters of a file: a flipped bit may turn white space into other white space."""
    if name.endswith(".json"):
        return json.loads(content)
    return content.split() if name == "etcd.members" else content


@pytest.mark.parametrize("name", [*RESTORED, "credentials.json"])
def test_damaged_file_is_restored(folder, name):
    path = folder.path / name
    content = path.read_bytes()
    for damaged in (b"", bytes(len(content)), content[:-9], *flips(content)):
        path.write_bytes(damaged)
        repair_files(folder, lambda _: None)
        assert meaning_of(name, path.read_bytes()) == meaning_of(name, content)
        path.write_bytes(content)
        repair_files(folder, pytest.fail)


@pytest.mark.parametrize("name", ["tls/tls.crt", "tls/tls.key"])
def test_a_damaged_certificate_or_key_is_issued_again(folder, name):
    files = {path: path.read_bytes() for path in (folder.certificate, folder.key)}
    for damaged in flips(files[folder.path / name]):
        for path, content in files.items():
            path.write_bytes(damaged if path == folder.path / name else content)
        repair_files(folder, lambda _: None)
        assert (folder.path / name).read_bytes() != damaged
    ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER).load_cert_chain(folder.certificate, folder.key)


@pytest.mark.parametrize("name", ["machine.json", "cluster.key", "tls/ca.crt", "tls/ca.key"])
def test_error_without_a_spare_copy_names_the_file_and_the_remedy(folder, name):
    path = folder.path / name
    content = path.read_bytes()
    path.write_bytes(bytes(len(content)))
    folder.spare.unlink()
    with pytest.raises(ConfigError, match=f"{path} is damaged.*estore it from a backup"):
        repair_files(folder, pytest.fail)
    path.write_bytes(content)
    repair_files(folder, pytest.fail)
    assert folder.spare.exists()


def test_state_and_endpoints_are_rebuilt_without_any_copy(folder):
    (folder.etcd_data / "member" / "wal").mkdir(parents=True)
    (folder.etcd_data / "member" / "wal" / "0.wal").touch()
    endpoints = folder.endpoints.read_text()
    for path in (folder.spare, folder.state_file, folder.endpoints, folder.endpoints_copy):
        path.unlink()
    repair_files(folder, lambda _: None)
    assert folder.endpoints.read_text() == endpoints
    # If its data is lost later, this member must not begin an empty cluster.
    assert (folder.state().etcd.state, folder.state().etcd.has_run) == ("existing", True)


def test_deliberate_changes_are_not_undone(folder):
    settings = folder.settings()
    replace_ca(folder, settings)
    authority = certificates.fingerprint(folder.ca_certificate.read_bytes())
    folder.write_endpoints(["https://m2:9104"])
    folder.credentials.unlink()
    # An earlier release writes its settings without a checksum.
    changed = msgspec.structs.replace(settings, port=9900)
    folder.settings_file.write_bytes(msgspec.json.encode(changed))
    repair_files(folder, pytest.fail)
    assert certificates.fingerprint(folder.ca_certificate.read_bytes()) == authority
    assert folder.endpoints.read_text() == "https://m2:9104\n"
    assert folder.settings() == changed
    assert '"checksum"' in folder.settings_file.read_text()
    assert not folder.credentials.exists()
    assert "credentials" not in folder.spare.read_text()


def test_a_running_machine_reports_lasting_damage_once(folder):
    reports: list[str] = []
    watch = FileRepairMonitor(folder, reports.append)
    folder.spare.unlink()
    folder.cluster_key.unlink()
    for _ in range(3):
        watch.check(now=True)
    assert len(reports) == 1
    assert "Copy it from another machine" in reports[0]


@pytest.mark.parametrize(("ending", "crashes"), [("exit 0", 1), ("kill -TERM $$", 0)])
def test_etcd_that_exits_unprompted_counts_as_crashed(folder, ending, crashes):
    """etcd exits with status 0 if its log is that of a removed member. Only crashes lead to a replacement."""
    (folder.etcd_data / "member" / "wal").mkdir(parents=True)
    (folder.etcd_data / "member" / "wal" / "0.wal").touch()
    script = "import sys; from pathlib import Path; from ops.machine import directory;"
    script += "from ops.machine.etcd import runner;"
    script += f"runner._prepare_member_start = lambda *_: ['sh', '-c', {ending!r}];"
    script += "f = directory.MachineDirectory(Path(sys.argv[1])); runner.run_member(f, f.settings(), f.state())"
    subprocess.run([sys.executable, "-c", script, folder.path], check=True)
    assert read_crashes(folder).count == crashes
