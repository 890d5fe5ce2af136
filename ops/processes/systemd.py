"""systemd socket activation and readiness notification: sd_listen_fds(3) and sd_notify(3).

Both do nothing if systemd did not start the process.
"""

import contextlib
import os
import socket
from collections.abc import MutableMapping
from typing import Final

from ops.config.errors import ConfigError

READY: Final = "READY=1"
STOPPING: Final = "STOPPING=1"
_FIRST_DESCRIPTOR: Final = 3
_DEFAULT_SOCKET_NAMES: Final = ("", "unknown")
"""The names that systemd reports for a socket without a FileDescriptorName."""


def take_systemd_sockets(
    environment: MutableMapping[str, str], names: tuple[str, ...]
) -> dict[str, socket.socket]:
    """Return the listening sockets that systemd passed, keyed by FileDescriptorName.

    Each name must be in `names`. A single unnamed socket gets the first name. The LISTEN_ variables
    are removed from `environment`, so that children do not see them. Raises ConfigError.
    """
    values = [environment.pop(f"LISTEN_{what}", "") for what in ("PID", "FDS", "FDNAMES")]
    if values[0] != str(os.getpid()):
        return {}
    count = int(values[1])
    given = values[2].split(":") if values[2] else [""] * count
    if count == 1 and given[0] in _DEFAULT_SOCKET_NAMES:
        given = [names[0]]
    if len(set(given)) < count or not set(given) <= set(names):
        raise ConfigError(
            f"systemd passed sockets named {', '.join(map(repr, given))}: FileDescriptorName= must be "
            f"one of {', '.join(names)}, each once"
        )
    sockets = {
        name: socket.socket(fileno=descriptor)
        for descriptor, name in enumerate(given, _FIRST_DESCRIPTOR)
    }
    for name, one in sockets.items():
        listens = one.type is socket.SOCK_STREAM and one.getsockopt(
            socket.SOL_SOCKET, socket.SO_ACCEPTCONN
        )
        if not listens or one.family not in (socket.AF_INET, socket.AF_INET6):
            raise ConfigError(
                f"the socket {name!r} from systemd is not a listening TCP socket. Use "
                "ListenStream= with a port"
            )
    return sockets


def notify(state: str) -> None:
    """Send a state such as READY to systemd, if NOTIFY_SOCKET is set."""
    path = os.environ.get("NOTIFY_SOCKET", "")
    if path:
        with contextlib.suppress(OSError), socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as to:
            to.sendto(state.encode(), path.replace("@", "\0", 1) if path[0] == "@" else path)
