"""Opens the listening sockets of a store or gateway, or takes them over from systemd."""

import os
import socket
from functools import partial
from typing import Final

import msgspec

from gateway.http.connection_balancing import create_shared_connection_counts
from ops.config.errors import ConfigError, build_listen_error
from ops.config.gateway import GatewayConfig
from ops.config.ip_families import listens_on_both_families
from ops.config.process_settings import ProcessSettings
from ops.processes.roles import build_child_for_role
from ops.processes.supervisor import ChildProcessSpec
from ops.processes.systemd import take_systemd_sockets
from placement.runtime.system_calls import try_share_port

S3: Final = "s3"
ADMIN: Final = "admin"
WEBSITES: Final = "websites"
CONSOLE: Final = "console"
OPTIONS: Final = {
    S3: "--port",
    ADMIN: "--admin-port",
    WEBSITES: "--website-port",
    CONSOLE: "--console-port",
}
"""The command-line option that sets each port."""


class ListeningPorts:
    """The listening sockets of a store or gateway.

    `s3` and `websites` have one socket per worker. `websites` and `console` are empty if those
    ports are disabled.
    """

    def __init__(
        self, config: GatewayConfig, console_port: int | None = None, *, dual_stack: bool = False
    ) -> None:
        """Open the ports. Raises ConfigError.

        A socket from systemd that no option enables is an error, because its clients would wait
        forever.
        """
        self._bind = config.bind
        self._dual_stack = dual_stack
        self._passed = take_systemd_sockets(os.environ, (S3, ADMIN, WEBSITES, CONSOLE))
        self._for_clients: list[socket.socket] = []
        self._opened: list[socket.socket] = []
        """All sockets that this process opened itself."""
        (self.admin,) = self._open(ADMIN, config.admin_port)
        self.websites = self._open(WEBSITES, config.website_port, config.workers)
        self.console = self._open(CONSOLE, console_port)
        self.s3 = self._open(S3, config.port, config.workers)
        if self._passed:
            raise ConfigError(
                f"systemd passed a socket named {', '.join(self._passed)}, but no option enables "
                "that port. Add the option or remove the socket"
            )

    def _open(self, name: str, port: int | None, count: int = 1) -> list[socket.socket]:
        """Return `count` sockets for a port, or an empty list if `port` is None.

        If systemd opened the port, the sockets are duplicates that share its address and its queue.
        """
        if port is None:
            return []
        given = self._passed.pop(name, None)
        if given is not None:
            return [given, *(given.dup() for _ in range(1, count))]
        try:
            opened = listening_sockets(self._bind, port, count, dual_stack=self._dual_stack)
        except OSError as error:
            for earlier in self._opened:
                earlier.close()
            raise build_listen_error(self._bind, port, OPTIONS[name], error) from error
        self._opened += opened
        if name in (S3, WEBSITES):
            self._for_clients += opened
        return opened

    def worker_children(self, settings: ProcessSettings, *held: int) -> list[ChildProcessSpec]:
        """Return one worker process per S3 socket. Each also inherits the `held` descriptors."""
        counts = create_shared_connection_counts(settings.workers)
        listeners = [listener.fileno() for listener in self.s3]
        children = []
        for number, listener in enumerate(listeners):
            websites = [self.websites[number].fileno()] if self.websites else []
            worker = msgspec.structs.replace(
                settings,
                role="worker",
                number=number,
                listen_fd=listener,
                listen_fds=listeners,
                website_fd=websites[0] if websites else -1,
                counts_fd=counts,
            )
            descriptors = (*held, counts, *listeners, *websites)
            children.append(build_child_for_role(f"worker {number}", worker, descriptors))
        return children

    def stop_accepting(self) -> None:
        """Stop accepting clients on the ports that this process opened.

        Sockets from systemd stay open, so that their clients wait for the next process during a
        restart.
        """
        # This affects every process that shares the sockets. Draining workers accept nothing, so a
        # queued client would send its request and then be disconnected.
        for listener in self._for_clients:
            listener.shutdown(socket.SHUT_RDWR)


def open_port(bind: str, port: int, option: str) -> socket.socket:
    """Return a listening socket, or raise a ConfigError that names the port's `option`."""
    try:
        return listening_socket(bind, port)
    except OSError as error:
        raise build_listen_error(bind, port, option, error) from error


def listening_socket(host: str, port: int) -> socket.socket:
    """Return a listening socket that does not share its port. Raises OSError."""
    return _listen(_bind(host, port, reuse_port=False))


def listening_sockets(
    host: str, port: int, count: int, *, dual_stack: bool = False
) -> list[socket.socket]:
    """Return `count` sockets on one port, among which the kernel spreads connections. Raises
    OSError.

    The first socket gets SO_REUSEPORT only after it is bound. Otherwise a second store could join
    the port unnoticed and receive half of the connections.
    """
    bind = partial(_bind, host, dual_stack=dual_stack)
    first = bind(port, reuse_port=False)
    is_shared = try_share_port(first)
    _listen(first)
    if not is_shared:  # the workers then accept from one queue
        return [first, *(first.dup() for _ in range(1, count))]
    port = first.getsockname()[1]
    return [first, *(_listen(bind(port, reuse_port=True)) for _ in range(1, count))]


def _bind(host: str, port: int, *, reuse_port: bool, dual_stack: bool = False) -> socket.socket:
    is_dual_stack = dual_stack or listens_on_both_families(host)
    if is_dual_stack:
        host = "::"
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    listener = socket.socket(family, socket.SOCK_STREAM)
    try:
        if is_dual_stack:
            listener.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        if reuse_port:
            try_share_port(listener)
        listener.bind((host, port))
    except OSError:
        listener.close()
        raise
    return listener


def _listen(listener: socket.socket) -> socket.socket:
    listener.listen(2048)
    listener.setblocking(False)
    return listener
