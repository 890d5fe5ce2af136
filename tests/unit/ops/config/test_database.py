"""The options for a PostgreSQL database, for single processes and for `ostraka up`."""

import importlib.util
import tomllib
from pathlib import Path

import pytest

from ops.config.database import REQUIREMENT, DatabaseOptions
from ops.config.errors import ConfigError
from ops.machine.file_repair import repair_files
from ops.machine.options import MachineOptions, SettingChanges, apply_changes
from tests.support.doubles.certificates import certificate_for_loopback
from tests.support.doubles.machine_commands import error_of
from tests.support.doubles.machine_directories import first_machine

URL = "postgresql://ann@db1,db2:6432/records"
URL_WITH_PASSWORD = URL.replace("ann@", "ann:s3cr%2Ft@")


@pytest.fixture
def password_file(tmp_path: Path) -> Path:
    (tmp_path / "password").write_text("s3cr/t\r\n")
    return tmp_path / "password"


@pytest.fixture
def cluster(tmp_path: Path) -> list[str]:
    (tmp_path / "key").touch(0o600)
    (tmp_path / "key").write_bytes(b"k" * 32)
    return ["--etcd", "http://127.0.0.1:1", "--cluster-key-file", str(tmp_path / "key")]


def test_password_comes_from_a_file_or_a_variable(monkeypatch, password_file):
    addresses = [DatabaseOptions(metadata=URL, metadata_password_file=password_file).address()]
    monkeypatch.setenv("OSTRAKA_METADATA_PASSWORD", "s3cr/t")
    addresses.append(DatabaseOptions(metadata=URL).address())
    monkeypatch.setenv("OSTRAKA_METADATA", URL_WITH_PASSWORD)
    with pytest.raises(ConfigError, match="Keep only one"):
        DatabaseOptions(metadata=URL_WITH_PASSWORD).address()
    monkeypatch.delenv("OSTRAKA_METADATA_PASSWORD")
    addresses.append(DatabaseOptions(metadata=URL_WITH_PASSWORD).address())
    assert [address and address.password for address in addresses] == ["s3cr/t"] * 3
    assert "s3cr" not in repr(addresses)


@pytest.mark.parametrize(
    ("options", "message"),
    [
        (["--metadata", URL_WITH_PASSWORD], "Use --metadata-password-file"),
        (["--metadata", f" {URL}?password=s3cr"], "supports only"),
        (["--metadata", "host=db password=s3cr"], "must have the form"),
        (["--metadata", URL, "--metadata-password-file", "s3cr"], "cannot be read"),
        (["--metadata", f"{URL}?sslrootcert=/missing"], "/missing"),
    ],
)
def test_mistakes_are_rejected_without_showing_the_password(tmp_path, cluster, options, message):
    up = ["up", "--dir", str(tmp_path / "state"), "--drive", str(tmp_path)]
    for command in (["keeper", *cluster], ["gateway", *cluster], up):
        error = " ".join(error_of(*command, *options).split())
        assert message in error
        assert "s3cr" not in error


def test_ca_requires_verified_tls(tmp_path):
    ca, _ = certificate_for_loopback(tmp_path)
    address = DatabaseOptions(metadata=URL, metadata_ca=ca).address()
    assert address is not None
    assert dict(address.tls) == {"sslmode": "verify-full", "sslrootcert": str(ca)}
    with pytest.raises(ConfigError, match="requires TLS"):
        DatabaseOptions(metadata=f"{URL}?sslmode=prefer", metadata_ca=ca).address()


def test_writer_needs_a_certificate_if_nodes_use_tls(monkeypatch, tmp_path, cluster):
    monkeypatch.setenv("OSTRAKA_NODE_CA", str(certificate_for_loopback(tmp_path)[0]))
    assert "--writer-tls-cert" in error_of("keeper", *cluster, "--metadata", URL)


def test_missing_driver_is_reported_with_the_command_that_installs_it(monkeypatch):
    project = tomllib.loads((Path(__file__).parents[4] / "pyproject.toml").read_text())
    assert project["project"]["optional-dependencies"]["postgres"] == [REQUIREMENT]
    monkeypatch.setattr(importlib.util, "find_spec", lambda _: None)
    with pytest.raises(ConfigError, match=f"-m pip install '{REQUIREMENT}'"):
        DatabaseOptions(metadata=URL).address()


def test_up_remembers_the_database_without_its_files(tmp_path, password_file):
    directory, settings = first_machine(tmp_path / "machine")
    ca, _ = certificate_for_loopback(tmp_path)
    options = DatabaseOptions(metadata=URL, metadata_password_file=password_file, metadata_ca=ca)
    directory.write_settings(apply_changes(settings, SettingChanges(database=options)))
    certificate = ca.read_text()
    ca.unlink()
    password_file.unlink()

    stored = directory.settings()
    assert stored is not None
    change = SettingChanges(
        MachineOptions(metadata_single_server=True),
        database=DatabaseOptions(metadata=URL.replace("db1", "db3")),
    )
    stored = apply_changes(stored, change)
    assert stored.database is not None
    assert stored.database.allow_single_server
    assert "s3cr" not in repr(stored)
    repair_files(directory, pytest.fail)
    address = directory.cluster_settings_with_database(stored.database).database
    assert address is not None
    assert (address.servers[0], address.password) == (("db3", 5432), "s3cr/t")
    assert Path(dict(address.tls)["sslrootcert"]).read_text() == certificate

    forget = SettingChanges(database=DatabaseOptions(metadata=""))
    assert apply_changes(stored, forget).database is None


@pytest.mark.parametrize("mode", ["require", "verify-ca", "verify-full"])
def test_ca_checks_the_host_name_with_every_sslmode(tmp_path, mode):
    ca, _ = certificate_for_loopback(tmp_path)
    options = DatabaseOptions(metadata=f"{URL}?sslmode={mode}", metadata_ca=ca)
    directory, settings = first_machine(tmp_path / "machine")
    stored = apply_changes(settings, SettingChanges(database=options)).database
    for address in (options.address(), directory.cluster_settings_with_database(stored).database):
        assert address is not None
        assert dict(address.tls)["sslmode"] == "verify-full"


def test_password_is_taken_from_a_url_with_an_at_sign_in_its_query(monkeypatch):
    query = "?sslrootcert=/run/credentials/ostraka@1.service/ca.pem"
    monkeypatch.setenv("OSTRAKA_METADATA", URL_WITH_PASSWORD + query)
    options = DatabaseOptions(metadata=URL_WITH_PASSWORD + query)
    assert options.read_url_and_password() == (URL + query, "s3cr/t")


def test_up_accepts_the_systems_cas(tmp_path):
    options = DatabaseOptions(metadata=f"{URL}?sslrootcert=system")
    changed = apply_changes(first_machine(tmp_path)[1], SettingChanges(database=options))
    assert changed.database is not None
