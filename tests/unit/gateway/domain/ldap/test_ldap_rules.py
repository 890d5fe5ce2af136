"""Tests the pure rules for DNs, filters, settings, account states and failed sign-ins."""

from unittest.mock import Mock

import pytest

from gateway.domain.identity.iam import IamError
from gateway.domain.ldap import throttle
from gateway.domain.ldap.accounts import is_account_disabled, is_mass_removal
from gateway.domain.ldap.names import (
    comparable_dn,
    fill_filter,
    is_dn,
    is_within,
    match_any_filter,
    normalize_dn,
)
from gateway.domain.ldap.settings import merge_settings, parse_settings, split_settings
from gateway.domain.ldap.throttle import SignInThrottle
from gateway.domain.policy.minio.conditions import translate_conditions
from gateway.ldap.lookups import DirectoryLookups

SETTINGS = {
    "server_addr": "a.example.com, [::1]:1636",
    "lookup_bind_dn": "cn=lookup",
    "lookup_bind_password": "secret",
    "user_dn_search_base_dn": "ou=a,dc=x;OU=b, DC=x",
    "user_dn_search_filter": "(uid=%s)",
}
NOW_MS = 1_800_000_000_000


def test_spellings_of_a_dn_compare_equal_and_other_dns_do_not() -> None:
    assert normalize_dn(r" CN = M\C3\BCller\2C J , DC=x") == r"cn=Müller\, J,dc=x"
    assert comparable_dn("cn=A  B+uid=c,dc=x") == comparable_dn("UID=C + CN=a b, DC=X")
    different = (r"cn=a\,dc=x", "cn=a,dc=x", "cn=a+dc=x", "cn=a，dc=x2", "cn=ß,dc=x", "cn=ss,dc=x")
    assert len({comparable_dn(each) for each in different}) == len(different)
    assert is_within("uid=a,OU=People,dc=x", "ou=people, dc=x")
    assert not is_within(r"uid=a\,ou=people,dc=x", "ou=people,dc=x")
    for text in (
        "",
        "ann",
        "cn=",
        "cn=a,",
        "cn=a\\",
        r"cn=\ff",
        "=a",
        "cn=\ud800",
        "cn=" + "a" * 3000,
    ):
        assert not is_dn(text), text


def test_names_stay_text_in_filters() -> None:
    filled = fill_filter("(|(uid=%s)(member=%d))", name="*)(%d\\", dn="cn=ü")
    assert filled == r"(|(uid=\2a\29\28\25d\5c)(member=cn\3d\c3\bc))"
    template = "(&(objectClass=group)(member:1.2.840.113556.1.4.1941:=%d)(upn=%s@x))"
    assert match_any_filter(template) == "(&(objectClass=group)(member=*)(upn=*))"


def test_settings_default_to_verified_tls() -> None:
    settings = parse_settings(SETTINGS)
    assert [str(each) for each in settings.servers] == ["a.example.com:636", "[::1]:1636"]
    assert (settings.uses_ldaps, settings.verifies_certificate) == (True, True)
    assert settings.user_bases == ("ou=a,dc=x", "ou=b,dc=x")
    assert "secret" not in repr(settings)
    assert split_settings('enable= lookup_bind_dn=cn=a b, dc=x comment="c d"') == {
        "enable": "",
        "lookup_bind_dn": "cn=a b, dc=x",
        "comment": "c d",
    }
    for name, value in (
        ("lookup_bind_password", ""),
        ("server_addr", "ldaps://a"),
        ("server_addr", "a:70000"),
        ("server_insecure", "maybe"),
        ("user_dn_search_filter", "(member=%d)"),
        ("group_search_filter", "(member=%d)"),
        ("sync_interval", "0"),
        ("srv_record_name", "on"),
    ):
        with pytest.raises(IamError, match=name):
            parse_settings(merge_settings(SETTINGS, {name: value}))


def test_disabled_and_expired_accounts_are_recognized() -> None:
    ticks = (NOW_MS + 11_644_473_600_000) * 10_000
    for attributes, is_disabled in (
        ({"useraccountcontrol": "514"}, True),
        ({"useraccountcontrol": "66048", "accountexpires": "0"}, False),
        ({"accountexpires": str(ticks - 10_000)}, True),
        ({"accountexpires": str(ticks + 10_000)}, False),
        ({"accountexpires": str(2**63 - 1)}, False),
        ({"pwdaccountlockedtime": "000001010000Z", "pwdfailuretime": "20270101000000Z"}, True),
        ({"pwdaccountlockedtime": "20270101000000Z"}, True),
        ({"pwdaccountlockedtime": "20270101000000Z", "pwdfailuretime": "20270101000000Z"}, False),
        ({"pwdendtime": "20260101000000Z"}, True),
        ({"pwdendtime": "20280101000000Z"}, False),
        ({"nsaccountlock": "TRUE"}, True),
        ({"pwdaccountlockedtime": "20270101000002Z", "pwdfailuretime": "20270101000000.9Z"}, True),
        ({"pwdaccountlockedtime": "20270101000000Z", "pwdfailuretime": "20270101000000.9Z"}, False),
        ({"pwdstarttime": "20280101000000Z"}, True),
        ({"pwdstarttime": "20260101000000Z", "krbprincipalexpiration": "20280101000000Z"}, False),
        ({"krbprincipalexpiration": "20260101000000Z"}, True),
        ({"shadowexpire": "20833"}, True),
        ({"shadowexpire": "20834"}, False),
        ({"shadowexpire": "-1", "ak-active": "TRUE", "accountstatus": "active"}, False),
        ({"ak-active": "FALSE"}, True),
        ({"accountstatus": "inactive"}, True),
    ):
        values = {name: [value.encode()] for name, value in attributes.items()}
        assert is_account_disabled(values, NOW_MS) is is_disabled, attributes
    assert [is_mass_removal(*each) for each in ((4, 4), (5, 9), (5, 10))] == [False, True, False]


def test_an_end_time_is_read_with_its_zone_and_precision() -> None:
    for end, has_passed in (  # NOW_MS is 2027-01-15 08:00:00 UTC
        ("20270115120000+0500", True),
        ("20270115040000-0500", False),
        ("202701151329+0530", True),
        ("202701151331+0530", False),
        ("2027011508Z", True),
        ("2027011508,5+0029", False),
        ("20270115080000.5Z", False),
        ("20261231235960Z", True),
        ("000001010000Z", True),
        ("99991231235959-12", False),
    ):
        assert is_account_disabled({"pwdendtime": [end.encode()]}, NOW_MS) is has_passed, end
    lock = {"pwdaccountlockedtime": [b"00000101000000Z"], "pwdfailuretime": [b"2027010100Z"]}
    assert is_account_disabled(lock, NOW_MS)
    with pytest.raises(ValueError, match="time"):
        is_account_disabled({"pwdendtime": [b"tomorrow"]}, NOW_MS)


def test_one_client_cannot_lock_out_others() -> None:
    limiter, guesses = SignInThrottle(), 0
    limiter.record_success("regular", "192.0.2.1", 0)
    for now in range(600):
        if not limiter.wait_seconds("ann", "192.0.2.1", now):
            limiter.record_failure("ann", "192.0.2.1", now)
            guesses += 1
        assert not limiter.wait_seconds("ann", "192.0.2.2", now)
    assert guesses == 25
    for number in range(60):
        limiter.record_failure(f"user{number}", "192.0.2.1", 600)
    assert limiter.wait_seconds("another", "192.0.2.1", 600)
    assert not limiter.wait_seconds("regular", "192.0.2.1", 600)


def test_guesses_from_many_addresses_are_limited_in_bounded_memory(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(throttle, "ENTRIES_MAX", 100)
    limiter = SignInThrottle()
    limiter.record_success("ann", "192.0.2.1", 0)
    for number in range(200):
        limiter.record_failure("ANN", f"2001:db8:{number:x}::1", 0)
    assert limiter.wait_seconds("ann", "192.0.2.2", 0)
    assert not limiter.wait_seconds("ann", "192.0.2.1", 0)
    assert len(limiter._cleared_at) == 100
    for number in range(6):
        limiter.record_failure("bob", f"2001:db8::{number}", 0)
    assert limiter.wait_seconds("bob", "2001:db8::ffff", 0)


@pytest.mark.parametrize(
    ("key", "operator", "allows", "expected"),
    [
        ("ldap:username", "StringEquals", True, ["Mix", "mix"]),
        ("ldap:username", "StringLike", False, ["Mix", "mix"]),
        ("aws:username", "StringEquals", False, ["Mix", "mix"]),
        ("aws:username", "StringNotEquals", True, ["Mix", "mix"]),
        ("aws:username", "StringEquals", True, ["Mix"]),
    ],
)
def test_an_imported_condition_on_a_name_with_capitals_still_applies(
    key: str, operator: str, allows: bool, expected: list[str]
) -> None:
    translated = translate_conditions({operator: {key: "Mix"}}, allows=allows)
    assert translated == {operator: {"aws:username": expected}}


def test_spaces_are_ignored_around_switches_but_not_in_the_password() -> None:
    padded = {"server_insecure": "on ", "sync_interval": " 1m", "lookup_bind_password": "a "}
    settings = parse_settings(SETTINGS | padded)
    assert (settings.uses_ldaps, settings.sync_seconds, settings.bind_password) == (False, 60, "a ")


def test_the_warning_about_no_users_excludes_the_lookup_account() -> None:
    connection = Mock(sample=lambda *_: [Mock(dn="cn=lookup")])
    warnings = DirectoryLookups(connection, parse_settings(SETTINGS), NOW_MS).check_settings()
    assert warnings[0].startswith("apart from the lookup account, no entry")
