"""The URL of a database, and the server settings that are refused."""

import pytest

from placement.metastore.postgres.address import parse_database_url
from placement.metastore.postgres.safety import (
    ServerSettings,
    UnsafeDatabase,
    require_safe_settings,
)

SAFE = ServerSettings("on", "on", "on", "on", "ANY 1 (a, b)")


def test_a_url_names_several_servers_and_hides_its_password() -> None:
    address = parse_database_url(
        " postgres://app:p%40ss/w@rd@db1,[::1]:6432/records?sslrootcert=/etc/ca.pem\n"
    )
    assert address.servers == (("db1", 5432), ("::1", 6432))
    assert (address.user, address.password, address.database) == ("app", "p@ss/w@rd", "records")
    assert dict(address.tls) == {"sslrootcert": "/etc/ca.pem", "sslmode": "verify-full"}
    assert "w@rd" not in f"{address} {address!r}"
    assert parse_database_url(str(address), address.password) == address


@pytest.mark.parametrize("password", ["", "a", "p@ss/w@rd", "what?", "a/b?c=d", "a@b/c?d"])
def test_an_at_sign_in_the_query_does_not_end_the_login(password: str) -> None:
    ca = "/run/credentials/ostraka@1.service/ca.pem"
    login = f"app@team:{password}" if password else "app@team"
    for query in ("", f"?sslrootcert={ca}", f"?target_session_attrs=primary&sslrootcert={ca}"):
        address = parse_database_url(f"postgresql://{login}@db:6432/records{query}")
        assert (address.user, address.password) == ("app@team", password), query
        assert (address.servers, address.database) == ((("db", 6432),), "records"), query
        assert dict(address.tls).get("sslrootcert") == (ca if query else None)


def test_a_socket_directory_survives_formatting() -> None:
    address = parse_database_url("postgresql://app@%2FRun%2Fa%3Ab,%2ftmp:6432/records")
    assert address.servers == (("/Run/a:b", 5432), ("/tmp", 6432))
    assert parse_database_url(str(address)) == address


@pytest.mark.parametrize(
    ("url", "hint"),
    [
        ("mysql://app:secret@db/records", "must have the form"),
        ("host=db password=secret", "must have the form"),
        ("postgresql://db/records", "names no user"),
        ("postgresql://db/records?sslrootcert=/a@1/ca.pem", "names no user"),
        ("postgresql://app@db/records?password=a@secret/b", "has the parameter password"),
        (
            "postgresql://app@db/records?sslrootcert=system&sslmode=verify-ca",
            "needs sslmode=verify-full",
        ),
        ("postgresql://app:secret@db", "names no database"),
        ("postgresql://app:secret@db:port/records", "HOST:PORT"),
        ("postgresql://app:secret@db,/records", "HOST:PORT"),
        ("postgresql://app@db/records?password=secret", "has the parameter password"),
        ("postgresql://app:secret@db/records?sslmode=on", "must be one of"),
        ("postgresql://app:secret@db/records?sslmode=verify-full", "needs sslrootcert"),
    ],
)
def test_a_bad_url_is_explained_without_its_password(url: str, hint: str) -> None:
    with pytest.raises(ValueError, match=hint) as caught:
        parse_database_url(url)
    assert "secret" not in str(caught.value)


@pytest.mark.parametrize(
    ("setting", "hint"),
    [
        ({"fsync": "off"}, "fsync = on"),
        ({"full_page_writes": "off"}, "full_page_writes = on"),
        ({"data_checksums": "off"}, "pg_checksums"),
        ({"synchronous_commit": "off"}, "synchronous_commit = off"),
        ({"synchronous_commit": "local"}, "synchronous_commit = local"),
        ({"synchronous_commit": "remote_write"}, "synchronous_commit = remote_write"),
    ],
)
def test_unsafe_settings_are_refused_on_a_single_server_too(
    setting: dict[str, str], hint: str
) -> None:
    require_safe_settings(SAFE, allow_single_server=False)
    with pytest.raises(UnsafeDatabase, match=hint):
        require_safe_settings(SAFE._replace(**setting), allow_single_server=True)
