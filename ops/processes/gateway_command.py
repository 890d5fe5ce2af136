"""`ostraka gateway`: S3 workers and their admin process under a supervisor."""

import signal
import time
from dataclasses import dataclass

import msgspec

from ops.config.errors import ConfigError
from ops.config.gateway import GatewayConfig
from ops.config.process_settings import ClusterSettings, process_settings
from ops.processes.serve import complain, say, say_websites
from ops.processes.sockets import Ports
from ops.processes.supervisor import (
    Child,
    StartFailed,
    Supervisor,
)
from ops.processes.systemd import READY, STOPPING, notify
from ops.store.run_directory import run_folder


@dataclass(frozen=True, slots=True)
class GatewayOptions:
    """The ports' options are those of `serve`, whose folder and drives are not used.
    `leave_seconds`: between saying that it is not ready any more and taking no more connections."""

    cluster: ClusterSettings
    ports: GatewayConfig
    leave_seconds: float = 0.0


def gateway(options: GatewayOptions) -> int:
    """Run in the foreground until SIGINT or SIGTERM; the exit status."""
    config = options.ports
    try:
        ports = Ports(config)
    except ConfigError as error:
        complain(str(error))
        return 1
    with run_folder() as run:
        return _supervise(options, run, ports)


def _supervise(options: GatewayOptions, run: str, ports: Ports) -> int:
    config = options.ports
    settings = msgspec.structs.replace(
        process_settings(config, "admin", options.cluster.cluster_key),
        run=run,
        cluster=options.cluster,
    )
    admin = ports.admin.fileno()
    children = [
        Child("admin", msgspec.structs.replace(settings, admin_fd=admin), (admin,)),
        *ports.workers(settings),
    ]
    supervisor = Supervisor(children, complain, start_timeout_seconds=None)
    try:
        say(f"admin {config.own_url(ports.admin.getsockname()[1])} (health, metrics)")
        supervisor.start()
        say_websites(config, ports)
        say(f"ready {config.own_url(ports.s3[0].getsockname()[1])}")
        notify(READY)
        supervisor.run()
        say("stopping")
        notify(STOPPING)
        supervisor.tell("admin", signal.SIGUSR1)
        time.sleep(options.leave_seconds)
        ports.refuse_connections()
        return 0
    except StartFailed as error:
        if str(error) != "interrupted while starting":
            complain(str(error))
            return 1
        return 0
    finally:
        supervisor.stop()
