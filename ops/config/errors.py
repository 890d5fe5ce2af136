"""The error raised for invalid options, environment variables and configuration files."""

import errno
import socket


class ConfigError(Exception):
    """The configuration is invalid, or does not fit this machine. The message is for the user."""


def build_listen_error(bind: str, port: int, option: str, error: OSError) -> ConfigError:
    """Return the error for a port that could not be opened. `option` is the one that sets it."""
    if isinstance(error, socket.gaierror) or error.errno == errno.EADDRNOTAVAIL:
        remedy = "Set --bind to an address of this machine"
    elif error.errno == errno.EADDRINUSE:
        remedy = f"Choose another port with {option}"
    elif error.errno == errno.EACCES:
        remedy = f"Only root can use ports below 1024; choose another port with {option}"
    else:
        remedy = f"Check {option} and --bind"
    return ConfigError(f"cannot listen on {bind}, port {port}: {error.strerror}. {remedy}")
