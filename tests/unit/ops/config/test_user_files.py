"""Every kind of user-supplied file gives the same result, however an editor or shell saved it."""

import io
import json
import ssl
import sys
import zipfile
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
from typer.testing import CliRunner

from gateway.minio.admin.iam_export import parse_export
from ops.cli.admin.iam import IamOptions
from ops.cli.admin.main import admin
from ops.cli.admin.options import AdminOptions
from ops.cli.machine import _read_token
from ops.config.credentials import (
    Credentials,
    Secret,
    credentials_from_environment,
    read_authorization_header,
    source_credentials_from_environment,
)
from ops.config.errors import ConfigError
from ops.config.gateway import GatewayConfig
from ops.config.sign_in_file import read_sign_in_file
from ops.config.vault_file import read_vault_file
from ops.console.sign_in import OidcSignInFlow
from ops.processes.console_command import _read_session_key
from ops.store.cluster_settings import cluster_settings
from ops.store.key_file import read_cluster_key
from placement.runtime.tls import (
    TlsFiles,
    check_loaded_certificates,
    client_context,
    server_context,
)
from tests.support.etcd_operator import write_certificates

WAYS: dict[str, Callable[[str], bytes]] = {
    "no final line end": lambda text: text.rstrip().encode(),
    "CRLF": lambda text: text.replace("\n", "\r\n").encode(),
    "CR": lambda text: text.replace("\n", "\r").encode(),
    "trailing whitespace": lambda text: (text.replace("\n", " \t\n") + "\n \n").encode(),
    "UTF-8 with BOM": lambda text: text.encode("utf-8-sig"),
    "PowerShell": lambda text: ("\ufeff" + text.replace("\n", "\r\n")).encode("utf-16-le"),
    "UTF-16 without BOM": lambda text: text.replace("\n", "\r\n").encode("utf-16-le"),
    "big-endian UTF-16": lambda text: ("\ufeff" + text).encode("utf-16-be"),
}
SECRET = "correct-horse-battery-staple-032"
POLICY = {
    "Version": "2012-10-17",
    "Statement": [{"Effect": "Allow", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::b/*"}],
}
SIGN_IN = {
    "issuer": "https://login.example.com",
    "client_id": "console",
    "client_secret_file": "secret",
    "console_url": "https://console.example.com",
    "roles": ["arn:aws:iam::000000000000:role/staff"],
}


@pytest.fixture(scope="module")
def clean_files(tmp_path_factory: pytest.TempPathFactory) -> dict[str, str]:
    directory = tmp_path_factory.mktemp("certificates")
    write_certificates(directory)
    vault = {"url": "https://vault.example.com", "token_file": "secret", "ca_file": "ca.pem"}
    documents = {"policy": POLICY, "sign-in": SIGN_IN, "vault": vault, "empty-object": {}}
    return {
        **{file.name: file.read_text() for file in directory.iterdir()},
        **{name: json.dumps(value, indent=2) + "\n" for name, value in documents.items()},
        "secret": f"{SECRET}\n",
        "authorization": f"Bearer {SECRET}\n",
        "endpoints": "https://a:2379\nhttps://b:2379\n",
    }


def request_of(*argv: str) -> object:
    """Return the arguments of the first request that an admin command sends."""

    def intercept(_: object, *arguments: object, **parameters: object) -> None:
        raise LookupError(arguments, parameters)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(AdminOptions, "send", intercept)
        patch.setattr(IamOptions, "call", intercept)
        result = CliRunner().invoke(admin, argv)
    assert isinstance(result.exception, LookupError), result.output
    return result.exception.args


def handshake() -> object:
    """Connect in memory, and return the certificate that the client verified."""
    GatewayConfig(tls_cert=Path("server.pem"), tls_key=Path("server.key"))
    up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
    server = server_context("server.pem", "server.key").wrap_bio(up, down, server_side=True)
    files = TlsFiles("ca.pem", "client.pem", "client.key")
    client = client_context(files).wrap_bio(down, up, server_hostname="localhost")
    for side in (client, server):
        with suppress(ssl.SSLWantReadError):
            side.do_handshake()
    client.do_handshake()
    return client.getpeercert(binary_form=True)


def sign_in() -> object:
    unused: Any = None
    settings = read_sign_in_file(Path("sign-in"))
    assert settings is not None
    return settings, OidcSignInFlow(settings, unused, unused)._read_secret()


def iam_export() -> object:
    archive = io.BytesIO()
    with zipfile.ZipFile(archive, "w") as files:
        for name in ["policies", "users", "groups", "svcaccts"]:
            files.write("empty-object", f"iam-assets/{name}.json")
        for name in ["user", "group", "stsuser"]:
            files.write("empty-object", f"iam-assets/{name}_mappings.json")
    return parse_export(archive.getvalue(), caller_key="root", now_ms=0)


def join_token() -> str:
    with pytest.MonkeyPatch.context() as patch, open("secret") as stream:
        patch.setattr(sys, "stdin", stream)
        return _read_token("-")


def certificate_expiry() -> object:
    _in_use = client_context(TlsFiles("server.pem"))
    return [each for each in check_loaded_certificates() if each.path == "server.pem"]


def key_variables(prefix: str) -> dict[str, str]:
    return {f"OSTRAKA_{prefix}_{key}_KEY_FILE": "secret" for key in ("ACCESS", "SECRET")}


KINDS: dict[str, Callable[[], object]] = {
    "policy": lambda: request_of("policy", "create", "read", "policy"),
    "user's secret key": lambda: request_of(
        "access-key",
        "create",
        "--user",
        "alice",
        "--access-key",
        "alice",
        "--secret-key-file",
        "secret",
    ),
    "destination": lambda: request_of(
        "destination", "create", "hook", "https://a", "--authorization-file", "authorization"
    ),
    "remote": lambda: request_of(
        "remote", "create", "far", "https://a", "--access-key", "a", "--secret-key-file", "secret"
    ),
    "root's keys": lambda: credentials_from_environment(key_variables("ROOT")),
    "source's keys": lambda: source_credentials_from_environment(key_variables("SOURCE")),
    "audit authorization": lambda: read_authorization_header(Path("authorization")),
    "Vault": lambda: read_vault_file(Path("vault")),
    "sign-in": sign_in,
    "session key": lambda: _read_session_key(Path("secret")),
    "cluster": lambda: cluster_settings(
        ["@endpoints"], *map(Path, ("ca.pem", "client.pem", "client.key", "secret"))
    ),
    "TLS": handshake,
    "certificate expiry": certificate_expiry,
    "IAM export": iam_export,
    "join token": join_token,
}


@pytest.mark.parametrize("kind", KINDS)
def test_file_gives_the_clean_result_however_it_is_saved(
    kind: str, clean_files: dict[str, str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def read(save: Callable[[str], bytes]) -> object:
        for name, text in clean_files.items():
            Path(name).touch(mode=0o600)
            Path(name).write_bytes(save(text))
        return KINDS[kind]()

    monkeypatch.chdir(tmp_path)
    expected = read(str.encode)
    assert expected
    for way, save in WAYS.items():
        assert read(save) == expected, way


@pytest.mark.parametrize(
    "key",
    [
        b"a" * 31 + b"\n",
        b" " + b"a" * 29 + b"\r\n",
        b"\xef\xbb\xbf" + b"a" * 29,
        ("a" * 15).encode("utf-16"),
        bytes(range(32)),
    ],
)
def test_file_of_32_bytes_is_the_key_even_if_it_is_valid_text(tmp_path: Path, key: bytes) -> None:
    (tmp_path / "key").write_bytes(key)
    assert read_cluster_key(tmp_path / "key") == _read_session_key(tmp_path / "key") == key


def test_root_keys_from_an_environment_file_with_crlf() -> None:
    environ = {"OSTRAKA_ROOT_ACCESS_KEY": "admin\r", "OSTRAKA_ROOT_SECRET_KEY": f"{SECRET}\r"}
    assert credentials_from_environment(environ) == Credentials("admin", Secret(SECRET))


def test_bundle_may_join_files_with_marks_and_have_comments_in_any_encoding(
    tmp_path: Path, clean_files: dict[str, str]
) -> None:
    first, second = clean_files["ca.pem"], clean_files["server.pem"]
    for content in (
        f"\ufeff{first}\ufeff{second}".encode(),
        f"{first}# ö\n{second}".encode("cp1252"),
    ):
        (tmp_path / "bundle").write_bytes(content)
        context: Any = client_context(TlsFiles(str(tmp_path / "bundle")))
        assert context.reloader.get().cert_store_stats()["x509"] == 2


def test_certificate_in_der_format_is_named(tmp_path: Path, clean_files: dict[str, str]) -> None:
    file = tmp_path / "server.cer"
    file.write_bytes(ssl.PEM_cert_to_DER_cert(clean_files["server.pem"]))
    with pytest.raises(ConfigError, match=r"server\.cer cannot be read: it is not in PEM format"):
        GatewayConfig(tls_cert=file, tls_key=file)
