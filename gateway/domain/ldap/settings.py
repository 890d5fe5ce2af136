"""The settings of an LDAP directory. Their names are those of MinIO's `identity_ldap`."""

import re
from collections.abc import Mapping
from typing import Final, NamedTuple

import msgspec

from gateway.domain.identity.iam import IamError, IamErrorCode
from gateway.domain.ldap.names import match_any_filter, normalize_dn

PASSWORD_SETTING: Final = "lookup_bind_password"  # noqa: S105
CA_SETTING: Final = "tls_ca"
SETTING_NAMES: Final = (
    *("enable", "server_addr", "server_starttls", "server_insecure", "tls_skip_verify", CA_SETTING),
    *("lookup_bind_dn", PASSWORD_SETTING, "user_dn_search_base_dn", "user_dn_search_filter"),
    *("group_search_base_dn", "group_search_filter", "nested_groups", "sync_interval", "comment"),
)
SYNC_SECONDS_DEFAULT: Final = 60
_SYNC_SECONDS_MAX: Final = 86_400
_VALUE_LENGTH_MAX: Final = 32_768
_LIST_LENGTH_MAX: Final = 16
_ADVICE_BY_UNSUPPORTED_SETTING: Final = {
    "srv_record_name": "List the servers in server_addr instead.",
    "user_dn_attributes": "Leave it out.",
}
_SWITCH_VALUES: Final = {"on": True, "true": True, "off": False, "false": False}
_SECONDS_BY_UNIT: Final = {"": 1, "s": 1, "m": 60, "h": 3600}
_ADDRESS: Final = re.compile(r"(?:([\w.-]+)|\[([0-9A-Fa-f:.]+)\])(?::([0-9]{1,5}))?", re.ASCII)
_SETTING_START: Final = re.compile(r"(?:^|\s)(enable|comment|[a-z]+(?:_[a-z]+)+)=")


class ServerAddress(NamedTuple):
    host: str
    port: int

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"


class LdapSettings(msgspec.Struct, frozen=True, kw_only=True):
    """Validated settings. `uses_ldaps` means TLS from the first byte, and `ca` is PEM text."""

    is_enabled: bool
    servers: tuple[ServerAddress, ...]
    uses_ldaps: bool
    uses_starttls: bool
    verifies_certificate: bool
    ca: str
    bind_dn: str
    bind_password: str
    user_bases: tuple[str, ...]
    user_filter: str
    group_bases: tuple[str, ...]
    group_filter: str
    follows_nested_groups: bool
    sync_seconds: int
    directory_id: str = ""
    """A random ID that changes whenever the settings may have come to mean another directory."""

    def __repr__(self) -> str:
        return f"LdapSettings({self.servers!r})"


def split_settings(text: str) -> dict[str, str]:
    """Parse `name=value name=value` as mc sends it, with unquoted spaces in values."""
    head, *parts = _SETTING_START.split(text)
    if head.strip():
        raise _invalid("Each setting must have the form NAME=VALUE.")
    return {name: _unquote(value) for name, value in zip(parts[::2], parts[1::2], strict=True)}


def _unquote(value: str) -> str:
    value = value.strip()
    return value[1:-1] if len(value) > 1 and value[0] == value[-1] and value[0] in "'\"" else value


def merge_settings(current: Mapping[str, str], changes: Mapping[str, str]) -> dict[str, str]:
    """Apply changes, in which an empty value restores the default. Raises IamError."""
    for name, value in changes.items():
        if name in _ADVICE_BY_UNSUPPORTED_SETTING:
            if value:
                raise _invalid(f"{name} is not supported. {_ADVICE_BY_UNSUPPORTED_SETTING[name]}")
        elif name not in SETTING_NAMES:
            raise _invalid(f"{name[:64]!r} is not a setting. Use: {', '.join(SETTING_NAMES)}.")
        if len(value) > _VALUE_LENGTH_MAX or value.encode(errors="replace").decode() != value:
            raise _invalid(f"{name} must be text of at most {_VALUE_LENGTH_MAX} characters.")
    return {name: value for name, value in {**current, **changes}.items() if value}


def parse_settings(values: Mapping[str, str], directory_id: str = "") -> LdapSettings:
    """Validate a complete set of settings. Raises IamError."""
    required = ("server_addr", "lookup_bind_dn", PASSWORD_SETTING)
    required_for_users = ("user_dn_search_base_dn", "user_dn_search_filter")
    if missing := [name for name in (*required, *required_for_users) if name not in values]:
        raise _invalid(f"These settings are missing: {', '.join(missing)}.")
    if ("group_search_base_dn" in values) != ("group_search_filter" in values):
        raise _invalid("Set both group_search_base_dn and group_search_filter, or neither.")
    uses_starttls = _parse_switch(values, "server_starttls")
    uses_ldaps = not _parse_switch(values, "server_insecure") and not uses_starttls
    addresses = _split_list(values, "server_addr", ",")
    return LdapSettings(
        is_enabled=_parse_switch(values, "enable", default=True),
        servers=tuple(_parse_address(each, 636 if uses_ldaps else 389) for each in addresses),
        uses_ldaps=uses_ldaps,
        uses_starttls=uses_starttls,
        verifies_certificate=not _parse_switch(values, "tls_skip_verify"),
        ca=values.get(CA_SETTING, ""),
        bind_dn=values["lookup_bind_dn"],
        bind_password=values[PASSWORD_SETTING],
        user_bases=_parse_bases(values, "user_dn_search_base_dn"),
        user_filter=_parse_filter(values, "user_dn_search_filter", ("%s",)),
        group_bases=_parse_bases(values, "group_search_base_dn"),
        group_filter=_parse_filter(values, "group_search_filter", ("%d", "%s")),
        follows_nested_groups=_parse_switch(values, "nested_groups", default=True),
        sync_seconds=_parse_interval(values.get("sync_interval", str(SYNC_SECONDS_DEFAULT))),
        directory_id=directory_id,
    )


def _parse_switch(values: Mapping[str, str], name: str, *, default: bool = False) -> bool:
    is_on = _SWITCH_VALUES.get(values[name].strip().lower()) if name in values else default
    if is_on is None:
        raise _invalid(f"{name} must be on or off.")
    return is_on


def _split_list(values: Mapping[str, str], name: str, separator: str) -> list[str]:
    items = [each.strip() for each in values[name].split(separator) if each.strip()]
    if not 1 <= len(items) <= _LIST_LENGTH_MAX:
        raise _invalid(f"{name} must have 1 to {_LIST_LENGTH_MAX} entries.")
    return items


def _parse_address(text: str, default_port: int) -> ServerAddress:
    found = _ADDRESS.fullmatch(text)
    if found is None or not 0 < int(found[3] or default_port) < 65_536:
        raise _invalid("server_addr must be HOST or HOST:PORT, with commas between servers.")
    return ServerAddress(found[1] or found[2], int(found[3] or default_port))


def _parse_bases(values: Mapping[str, str], name: str) -> tuple[str, ...]:
    if name not in values:
        return ()
    try:
        return tuple(normalize_dn(each) for each in _split_list(values, name, ";"))
    except ValueError as error:
        raise _invalid(f"{name} is invalid: {error}.") from None


def _parse_filter(values: Mapping[str, str], name: str, placeholders: tuple[str, ...]) -> str:
    text = values.get(name, "").strip()
    if name in values and (
        not text.startswith("(")
        or text.count("(") != text.count(")")
        or not any(each in text for each in placeholders)
        or ("%d" in text and "%d" not in placeholders)
        or re.search("%[sd]", match_any_filter(text))
    ):
        raise _invalid(
            f"{name} must be a filter in parentheses that compares an attribute with "
            f"{' or '.join(placeholders)}."
        )
    return text


def _parse_interval(text: str) -> int:
    found = re.fullmatch(r"([0-9]{1,6})([smh]?)", text.strip())
    seconds = 0 if found is None else int(found[1]) * _SECONDS_BY_UNIT[found[2]]
    if not 1 <= seconds <= _SYNC_SECONDS_MAX:
        raise _invalid("sync_interval must be a duration from 1s to 24h.")
    return seconds


def _invalid(message: str) -> IamError:
    return IamError(IamErrorCode.INVALID_INPUT, message)
