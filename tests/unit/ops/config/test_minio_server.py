"""MinIO's arguments and variables become the settings of `serve`, or a clear error."""

from types import SimpleNamespace

import pytest

from ops.config import minio_server
from ops.config.errors import ConfigError
from ops.config.minio_server import MinioArguments, create_drive_directories, translate_minio_server
from tests.helm.certificate import make_certificate


@pytest.fixture
def translate(tmp_path, monkeypatch):
    """Translate keyword arguments. Those in capitals are variables, without their prefix."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setattr(minio_server, "DOCKER_SECRETS_DIRECTORY", tmp_path)
    monkeypatch.setattr(minio_server, "BITNAMI_VOLUME", str(tmp_path / "bitnami"))

    def run(**given):
        environ = {f"MINIO_{name}": given.pop(name) for name in list(given) if name.isupper()}
        return translate_minio_server(MinioArguments(**{"directories": ["data"], **given}), environ)

    return run


def test_every_form_of_the_keys_is_read(translate, tmp_path):
    (tmp_path / "password").write_text("password1\n")
    for variables in (
        {"ROOT_USER": "alice", "ROOT_PASSWORD": "password1", "ACCESS_KEY": "of-an-application"},
        {"ROOT_USER": "", "ROOT_PASSWORD": "", "ACCESS_KEY": "alice", "SECRET_KEY": "password1"},
        {"ROOT_USER": "alice\r", "ROOT_PASSWORD_FILE": "password"},
        {"ACCESS_KEY": "alice", "SECRET_KEY_FILE": str(tmp_path / "password")},
    ):
        _, keys = translate(**variables)
        assert (keys.access_key, keys.secret_key) == ("alice", "password1"), variables


def test_missing_keys_and_ignored_variables_are_reported(translate, caplog):
    _, keys = translate(NOTIFY_WEBHOOK_AUTH_TOKEN="hidden", REGION="eu-west-1")
    assert keys is None
    assert "there are no default keys" in caplog.text
    assert "ignored: MINIO_NOTIFY_WEBHOOK_AUTH_TOKEN\n" in caplog.text
    assert "hidden" not in caplog.text


def test_addresses(translate):
    for given, expected in (
        ({}, ("0.0.0.0", 9000, None)),
        ({"address": "127.0.0.1:80", "console_address": ":9001"}, ("127.0.0.1", 80, 9001)),
        ({"address": "[::]:1", "ADDRESS": ":2", "CONSOLE_ADDRESS": ":3"}, ("::", 1, 3)),
        ({"console_address": ":9001", "BROWSER": "off"}, ("0.0.0.0", 9000, None)),
        ({"directories": [], "VOLUMES": "data", "API_PORT_NUMBER": "5"}, ("0.0.0.0", 5, 9001)),
    ):
        config, _ = translate(**given)
        assert (config.gateway.bind, config.gateway.port, config.console_port) == expected, given


def test_any_region_is_accepted_unless_one_is_set(translate):
    assert translate()[0].gateway.any_region
    gateway = translate(REGION_NAME="eu-west-1")[0].gateway
    assert (gateway.region, gateway.any_region) == ("eu-west-1", False)


def test_a_volume_at_bitnamis_path_holds_the_store(translate, tmp_path):
    assert translate(directories=[], VOLUMES="data")[0].directory == tmp_path / "data"
    (tmp_path / "bitnami").mkdir()
    assert translate(directories=[], VOLUMES="data")[0].directory == tmp_path / "bitnami"


def test_certificates_in_minios_directory_turn_tls_on(translate, tmp_path):
    certificates = tmp_path / ".minio" / "certs"
    certificates.mkdir(parents=True)
    certificate, key = make_certificate(certificates)
    certificate.rename(certificates / "public.crt")
    with pytest.raises(ConfigError, match=r"private\.key is missing"):
        translate()
    key.rename(certificates / "private.key")
    assert translate()[0].gateway.tls_cert == certificates / "public.crt"


def test_what_cannot_be_honored_is_rejected(translate, tmp_path):
    (tmp_path / "old" / ".minio.sys").mkdir(parents=True)
    for given, message in (
        ({"directories": ["http://minio{1...4}/data"]}, "ostraka up"),
        ({"DISTRIBUTED_MODE_ENABLED": "yes"}, "ostraka up"),
        ({"directories": ["data", "old"]}, "ostraka import"),
        ({"directories": ["data", "data/"]}, "given twice"),
        ({"directories": ["data{4...1}"]}, "must count upwards"),
        ({"directories": []}, "directory is missing"),
        ({"address": "localhost"}, "--address must be like"),
        ({"console_address": "127.0.0.1:9001"}, "same host"),
        ({"ROOT_USER": "alice"}, "must be set together"),
        ({"ROOT_USER": "alice", "ROOT_PASSWORD": "short"}, "MINIO_ROOT_PASSWORD must be 8"),
        ({"ROOT_USER": "alice", "ROOT_PASSWORD_FILE": "none"}, "cannot be read"),
        ({"DEFAULT_BUCKETS": "pots:everything"}, "MINIO_DEFAULT_BUCKETS"),
    ):
        with pytest.raises(ConfigError, match=message):
            translate(**given)


def test_a_directory_that_is_not_writable_is_reported_with_a_remedy(translate, monkeypatch):
    monkeypatch.setattr("os.access", lambda *_: False)
    with pytest.raises(ConfigError, match="user: root"):
        create_drive_directories(translate()[0])


def test_only_a_small_volume_gets_a_small_reserve(translate, monkeypatch):
    assert not translate()[0].has_small_reserve
    monkeypatch.setattr("shutil.disk_usage", lambda _: SimpleNamespace(total=64 << 20))
    assert translate()[0].has_small_reserve


@pytest.mark.parametrize("file", ["format.json", "buckets/.usage", "buckets/pots/policy.json"])
def test_empty_bucket_directories_are_not_minios_data(translate, tmp_path, file):
    (tmp_path / "data/.minio.sys/buckets/pots").mkdir(parents=True)
    translate()
    (tmp_path / "data/.minio.sys" / file).touch()
    with pytest.raises(ConfigError, match="ostraka import"):
        translate()
