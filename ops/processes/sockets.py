"""The listening sockets of a store or gateway, its own or systemd's, and the S3 workers on them."""

import os
import socket
from typing import Final

import msgspec

from gateway.http.connection_balancing import shared_counts
from ops.config.errors import ConfigError, cannot_listen
from ops.config.gateway import GatewayConfig
from ops.config.process_settings import ProcessSettings
from ops.processes.supervisor import Child, listening_sockets, refuse_connections
from ops.processes.systemd import passed_sockets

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
"""Which option moves each port."""


class Ports:
    """What the options ask for. `s3` and `websites` have a socket for each worker, `websites` and
    `console` are empty if they are not wanted."""

    def __init__(self, config: GatewayConfig, console_port: int | None = None) -> None:
        """Opens them. Raises ConfigError, also if systemd opened one that no option asks for: clients
        would wait there for ever."""
        self._bind = config.bind
        self._passed = passed_sockets(os.environ, (S3, ADMIN, WEBSITES, CONSOLE))
        self._for_clients: list[socket.socket] = []
        self._opened: list[socket.socket] = []
        """By this process, for clients or not."""
        (self.admin,) = self._open(ADMIN, config.admin_port)
        self.websites = self._open(WEBSITES, config.website_port, config.workers)
        self.console = self._open(CONSOLE, console_port)
        self.s3 = self._open(S3, config.port, config.workers)
        if self._passed:
            raise ConfigError(
                f"systemd opened a port named {', '.join(self._passed)}, which no option asks for"
            )

    def _open(self, name: str, port: int | None, count: int = 1) -> list[socket.socket]:
        """So many sockets at which the port's connections come in. Where systemd opened it, it decided
        on the address, and they are one socket with one queue."""
        if port is None:
            return []
        given = self._passed.pop(name, None)
        if given is not None:
            return [given, *(given.dup() for _ in range(1, count))]
        try:
            opened = listening_sockets(self._bind, port, count)
        except OSError as error:
            for earlier in self._opened:
                earlier.close()
            raise cannot_listen(self._bind, port, OPTIONS[name], error) from error
        self._opened += opened
        if name in (S3, WEBSITES):
            self._for_clients += opened
        return opened

    def workers(self, settings: ProcessSettings, *held: int) -> list[Child]:
        """The processes that serve clients, with settings like these. They inherit what is `held`."""
        counts = shared_counts(settings.workers)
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
            children.append(Child(f"worker {number}", worker, descriptors))
        return children

    def refuse_connections(self) -> None:
        """Those of clients, from now on, at ports that were opened here. At the others they wait until
        the next process comes: a restart refuses nobody."""
        refuse_connections(self._for_clients)
