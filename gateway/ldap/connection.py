"""One blocking connection to an LDAP server. This is the only module that uses ldap3."""

import contextlib
import ssl
import time
from collections.abc import Iterator, Sequence
from functools import lru_cache
from typing import Any, Final, NamedTuple

import ldap3
from ldap3.core.exceptions import LDAPException, LDAPInvalidFilterError

from gateway.domain.ldap.accounts import Attributes
from gateway.domain.ldap.names import normalize_dn
from gateway.domain.ldap.settings import LdapSettings, ServerAddress
from gateway.ldap.errors import DirectoryError, DirectoryUnreachable
from placement.runtime.tls import system_trust_context

TIMEOUT_SECONDS = 5
"""The time limit for connecting and for each response."""
ENTRIES_MAX: Final = 2000
_SUCCESS, _SIZE_LIMIT_EXCEEDED, _NO_SUCH_OBJECT = 0, 4, 32
_REJECTED_BIND_CODES: Final = frozenset({19, 32, 48, 49, 50, 53})
"""The results with which servers reject a wrong password, or a locked or unknown account."""
_SERVER_FAULT_CODES: Final = frozenset({51, 52})
"""The results "busy" and "unavailable"."""
_ACTIVE_DIRECTORY_CAPABILITY: Final = b"1.2.840.113556.1.4.800"


class Entry(NamedTuple):
    """A directory entry. `dn` is in normal form, and `raw_dn` is spelled as the server sent it."""

    dn: str
    raw_dn: str
    attributes: Attributes


class _ContextTls(ldap3.Tls):  # type: ignore[misc]
    """Lets OpenSSL verify the host name. ldap3's own check does not handle IP addresses."""

    def __init__(self, context: ssl.SSLContext, host: str) -> None:
        super().__init__()
        self._context, self._host = context, host
        self.failure: ssl.SSLError | None = None
        """The error of the handshake, which ldap3 passes on only as text in nested tuples."""

    def wrap_socket(self, connection: Any, do_handshake: bool = False) -> None:
        try:
            connection.socket = self._context.wrap_socket(
                connection.socket, server_hostname=self._host
            )
        except ssl.SSLError as error:
            self.failure = error
            raise


@lru_cache(maxsize=4)
def _create_tls_context(ca: str, verifies: bool) -> ssl.SSLContext:
    try:
        context = ssl.create_default_context(cadata=ca) if ca else system_trust_context()
    except ssl.SSLError, TypeError, ValueError:
        raise DirectoryError("tls_ca does not contain certificates in PEM format") from None
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT  # private CAs may lack extensions
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    if not verifies:
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    return context


class LdapConnection:
    """A connection to one server, which must be closed. Referrals are never followed.

    All methods raise DirectoryError. No request starts after `deadline`, a `time.monotonic` value.
    """

    def __init__(self, settings: LdapSettings, address: ServerAddress, deadline: float) -> None:
        self._settings = settings
        self._address = address
        self._deadline = deadline
        context = _create_tls_context(settings.ca, settings.verifies_certificate)
        self._tls = _ContextTls(context, address.host)
        with self._translate_errors():
            server = ldap3.Server(
                f"[{address.host}]" if ":" in address.host else address.host,
                address.port,
                use_ssl=settings.uses_ldaps,
                tls=self._tls,
                get_info=ldap3.NONE,
                connect_timeout=TIMEOUT_SECONDS,
            )
            self._connection = ldap3.Connection(
                server,
                auto_referrals=False,
                auto_escape=False,
                auto_range=False,
                check_names=False,
                read_only=True,
                receive_timeout=TIMEOUT_SECONDS,
            )

    def open(self) -> None:
        """Connect, start TLS if the settings ask for it, and bind as the lookup account."""
        with self._translate_errors():
            self._connection.open(read_server_info=False)
            if self._settings.uses_starttls and not self._connection.start_tls(False):
                raise DirectoryUnreachable(f"{self._address} did not start TLS")
        if not self.bind(self._settings.bind_dn, self._settings.bind_password):
            raise DirectoryUnreachable(
                f"{self._address} rejected lookup_bind_dn or lookup_bind_password"
            )

    def close(self) -> None:
        with contextlib.suppress(LDAPException, OSError):  # the server may already be gone
            self._connection.unbind()
        if self._connection.socket is not None:
            self._connection.socket.close()

    def bind(self, dn: str, password: str) -> bool:
        """Return whether the server accepts a password. Later requests are made as this user."""
        if not dn or not password:  # servers treat this as a successful anonymous bind
            return False
        connection = self._connection
        with self._translate_errors():
            connection.authentication = ldap3.SIMPLE
            connection.user, connection.password = dn, password.encode()
            connection.bind(read_server_info=False)
            code = connection.result["result"]
        if code != _SUCCESS and code not in _REJECTED_BIND_CODES:
            raise self._result_error("a bind")
        return bool(code == _SUCCESS)

    def search(self, base: str, query: str, attributes: Sequence[str] = ()) -> list[Entry]:
        """Return all matching entries below a base. A truncated result is an error."""
        code, entries = self._search(base, query, ldap3.SUBTREE, attributes, ENTRIES_MAX)
        if code != _SUCCESS:
            raise self._result_error(f"the search in {base}")
        return entries

    def sample(self, base: str, query: str, count: int) -> list[Entry]:
        """Return up to `count` matching entries below a base."""
        code, entries = self._search(base, query, ldap3.SUBTREE, (), count)
        if code not in (_SUCCESS, _SIZE_LIMIT_EXCEEDED):
            raise self._result_error(f"the search in {base}")
        return entries

    def read(
        self, dn: str, attributes: Sequence[str] = (), query: str = "(objectClass=*)"
    ) -> Entry | None:
        """Return an entry, or None if it is missing, hidden or does not match `query`.

        Some servers answer noSuchObject for a hidden entry, and others success for a missing one.
        """
        code, entries = self._search(dn, query, ldap3.BASE, attributes, 1)
        if code not in (_SUCCESS, _NO_SUCH_OBJECT):
            raise self._result_error(f"reading {dn}")
        return next(iter(entries), None)

    def has_referral(self, base: str, query: str) -> bool:
        """Return whether a search leaves out a part of the base that is on another server.

        Active Directory's referrals do not count. They lead to other partitions, not to parts of
        the domain, and every search of a whole domain returns some.
        """
        self.search(base, query)
        if not any(each["type"] == "searchResRef" for each in self._connection.response or ()):
            return False
        _, found = self._request("", "(objectClass=*)", ldap3.BASE, ["supportedCapabilities"], 1)
        return not any(
            _ACTIVE_DIRECTORY_CAPABILITY in (values or ())
            for each in found
            for values in each["raw_attributes"].values()
        )

    def _search(
        self, base: str, query: str, scope: str, attributes: Sequence[str], count_max: int
    ) -> tuple[int, list[Entry]]:
        code, found = self._request(base, query, scope, attributes, count_max)
        return code, [_convert_entry(each) for each in found]

    def _request(
        self, base: str, query: str, scope: str, attributes: Sequence[str], count_max: int
    ) -> tuple[int, list[Any]]:
        with self._translate_errors():
            self._connection.search(
                base,
                query,
                scope,
                ldap3.DEREF_NEVER,
                list(attributes) or ldap3.NO_ATTRIBUTES,
                size_limit=count_max,
                time_limit=TIMEOUT_SECONDS
                - 1,  # so that one slow search is not taken for an outage
            )
            code, found = self._connection.result["result"], self._connection.response or ()
        return code, [each for each in found if each["type"] == "searchResEntry"]

    def _result_error(self, request: str) -> DirectoryError:
        result = self._connection.result
        kind = DirectoryUnreachable if result["result"] in _SERVER_FAULT_CODES else DirectoryError
        return kind(f"{self._address} answered {request} with {result['description']}")

    @contextlib.contextmanager
    def _translate_errors(self) -> Iterator[None]:
        if time.monotonic() > self._deadline:
            raise DirectoryUnreachable(f"no time was left for {self._address}")
        try:
            yield
        except DirectoryError:
            raise
        except LDAPInvalidFilterError as error:
            raise DirectoryError(f"a search filter is invalid: {error}") from None
        except Exception as error:  # ldap3's decoder raises built-in errors for malformed responses
            raise DirectoryUnreachable(self._describe_failure(self._tls.failure or error)) from None

    def _describe_failure(self, error: Exception) -> str:
        if isinstance(error, ssl.SSLCertVerificationError):
            reason = error.verify_message.rstrip(".")
            return f"the certificate of {self._address} was rejected: {reason}"
        return f"{self._address} cannot be reached: {error}"


def _convert_entry(found: Any) -> Entry:
    attributes = {name.lower(): values or () for name, values in found["raw_attributes"].items()}
    try:
        return Entry(normalize_dn(found["dn"]), found["dn"], attributes)
    except ValueError:
        raise DirectoryError(f"the DN {found['dn']!r:.200} is invalid") from None
