"""`ostraka gateway`: S3 workers, their admin process and their relays under a supervisor."""

import math
import signal
import time

import msgspec

from ops.config.errors import ConfigError
from ops.config.gateway import GatewayConfig
from ops.config.process_settings import ClusterSettings, process_settings
from ops.processes.output import print_error, print_status
from ops.processes.roles import build_child_for_role
from ops.processes.serve import print_website_url
from ops.processes.sockets import ListeningPorts
from ops.processes.supervisor import (
    StartFailed,
    StartInterrupted,
    Supervisor,
)
from ops.processes.systemd import READY, STOPPING, notify
from ops.store.run_directory import temporary_run_directory
from placement.metastore.relay.link import count_relays


def run_gateway(cluster: ClusterSettings, config: GatewayConfig, leave_seconds: float = 0.0) -> int:
    """Run a gateway in the foreground until SIGINT or SIGTERM, and return the exit status.

    When it stops, the gateway reports "not ready" for `leave_seconds` before it closes its port.
    Meanwhile every response closes its connection, so that no client sends a request on a
    connection just as the gateway closes it.
    """
    try:
        ports = ListeningPorts(config)
    except ConfigError as error:
        print_error(str(error))
        return 1
    with temporary_run_directory() as run:
        settings = msgspec.structs.replace(
            process_settings(config, "admin", cluster.cluster_key),
            run=run,
            cluster=cluster,
            relays=count_relays(config.workers, has_database=cluster.database is not None),
        )
        admin = ports.admin.fileno()
        serving = [
            build_child_for_role(
                "admin", msgspec.structs.replace(settings, admin_fd=admin), (admin,)
            ),
            *ports.worker_children(settings),
        ]
        relays = [
            build_child_for_role(
                f"relay {number}",
                msgspec.structs.replace(settings, role="relay", number=number),
                (),
            )
            for number in range(settings.relays)
        ]
        supervisor = Supervisor([serving[0], *relays, *serving[1:]], print_error)
        try:
            print_status(
                f"admin {config.local_client_url(ports.admin.getsockname()[1])} (health, metrics)"
            )
            supervisor.start(math.inf)  # the workers wait for the cluster
            print_website_url(config, ports)
            print_status(f"ready {config.local_client_url(ports.s3[0].getsockname()[1])}")
            notify(READY)
            supervisor.run()
            print_status("stopping")
            notify(STOPPING)
            for child in serving:
                supervisor.send_signal(child.name, signal.SIGUSR1)
            time.sleep(leave_seconds)
            ports.stop_accepting()
            return 0
        except StartInterrupted:
            return 0
        except StartFailed as error:
            print_error(str(error))
            return 1
        finally:
            supervisor.stop()
