"""Websites of buckets: maps a path to a key or a redirect.

Source: S3 User Guide, "Hosting a static website using Amazon S3": index documents, custom errors,
"Configuring a webpage redirect" (routing rules).
"""

from typing import Final
from urllib.parse import quote

import msgspec

MOVED_PERMANENTLY: Final = 301
_URL_SAFE_CHARACTERS: Final = "/-_.~!$&'()*+,;=:@"
_RULE_URL_SAFE_CHARACTERS: Final = _URL_SAFE_CHARACTERS + "?#"
"""A rule's replacement text may start a query or a fragment, as in `resize?key=` or `#!/`."""


class Redirect(msgspec.Struct, array_like=True, frozen=True, kw_only=True):
    """The target of a website redirect. Parts that are "" or None are taken from the request.

    This is a stored format: only append fields.
    """

    host: str = ""
    protocol: str = ""
    code: int = MOVED_PERMANENTLY
    prefix: str | None = None  # replaces the prefix that the rule matched
    key: str | None = None  # replaces the whole key
    code_implied: bool = False  # `code` is the default, and is omitted from responses


class RoutingRule(msgspec.Struct, array_like=True, frozen=True, kw_only=True):
    """A website redirect and its conditions. With `status`, it applies only to that HTTP error."""

    redirect: Redirect
    prefix: str | None = None
    status: int | None = None


class Website(msgspec.Struct, array_like=True, frozen=True, kw_only=True):
    """A bucket's website configuration: either `redirect_all`, or an index document and options."""

    redirect_all: Redirect | None = None
    index_suffix: str = ""
    error_key: str = ""
    rules: tuple[RoutingRule, ...] = ()


def object_key_for_website_path(website: Website, key: str) -> str:
    """Return the object key for a website path, adding the index document to a directory path."""
    return key + website.index_suffix if not key or key.endswith("/") else key


def find_routing_rule(website: Website, key: str, status: int | None = None) -> RoutingRule | None:
    """Return the first routing rule that matches a key, or None.

    `status` is the HTTP error of the key's lookup, or None before the lookup.
    """
    for rule in website.rules:
        if rule.status == status and key.startswith(rule.prefix or ""):
            return rule
    return None


def build_redirect_url(rule: RoutingRule, key: str, *, protocol: str, host: str) -> str:
    """Return the URL to which a rule redirects a request made with this protocol and host."""
    redirect, replacement = rule.redirect, ""
    if redirect.key is not None:
        replacement, key = redirect.key, ""
    elif redirect.prefix is not None:
        replacement, key = redirect.prefix, key[len(rule.prefix or "") :]
    target = f"{redirect.protocol or protocol}://{redirect.host or host}"
    return f"{target}/{quote(replacement, safe=_RULE_URL_SAFE_CHARACTERS)}{quote(key, safe=_URL_SAFE_CHARACTERS)}"


def directory_redirect_location(key: str) -> str:
    """Return the redirect location for a directory that was requested without its trailing slash.

    A leading slash in the key is escaped, because browsers treat "//" as the start of a host name.
    """
    path = quote(key, safe=_URL_SAFE_CHARACTERS)
    return f"/%2F{path[1:]}/" if path.startswith("/") else f"/{path}/"
