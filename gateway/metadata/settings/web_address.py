"""Validates the URLs of webhooks and other stores."""

from typing import Final
from urllib.parse import urlsplit

_LENGTH_MAX: Final = 2048


def is_web_address(url: str) -> bool:
    """Return whether `url` is a well-formed http or https URL with a host."""
    if len(url) > _LENGTH_MAX or not url.isascii() or not url.isprintable() or " " in url:
        return False
    try:
        parts = urlsplit(url)
        return parts.scheme in ("http", "https") and bool(parts.hostname) and parts.port != 0
    except ValueError:
        return False
