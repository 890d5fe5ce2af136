"""The command `ostraka cosi`."""

import importlib.util
import logging
import os
import re
from typing import Annotated

import typer

from ops.cli.option_groups import with_option_groups
from ops.config.credentials import credentials_from_environment
from ops.config.environment import COSI_ENDPOINT, ROOT_ACCESS_KEY, ROOT_SECRET_KEY
from ops.config.errors import ConfigError
from ops.config.gateway import check_base_url
from ops.config.log_options import LogOptions
from ops.config.port_options import Region
from ops.processes.output import configure_logging, set_log_role

_DRIVER_NAME_PATTERN = re.compile(r"[A-Za-z0-9]([A-Za-z0-9.-]{0,61}[A-Za-z0-9])?")
_SOCKET_ADDRESS_PATTERN = re.compile(r"unix:///[^\0?#%]*\.sock")


@with_option_groups
def cosi(
    logs: LogOptions,
    endpoint: Annotated[str, typer.Option(metavar="URL", help="URL of the store's S3 port.")],
    driver_name: Annotated[
        str, typer.Option(metavar="NAME", help="The driverName in this store's bucket classes.")
    ],
    public_endpoint: Annotated[
        str,
        typer.Option(
            metavar="URL", help="URL at which applications reach S3 (default: --endpoint)."
        ),
    ] = "",
    region: Region = "us-east-1",
    socket: Annotated[
        str,
        typer.Option(envvar=COSI_ENDPOINT, metavar="URL", help="Unix socket for the COSI sidecar."),
    ] = "unix:///var/lib/cosi/cosi.sock",
) -> None:
    """Run the COSI driver for Kubernetes, in the foreground."""
    configure_logging(logs, "cosi")
    set_log_role("cosi", logging.INFO)
    _check_options(endpoint, public_endpoint, driver_name, socket)
    root = credentials_from_environment(os.environ)
    if root is None:
        raise ConfigError(f"set {ROOT_ACCESS_KEY} and {ROOT_SECRET_KEY} to root's keys")
    if importlib.util.find_spec("grpc") is None:
        raise ConfigError("the COSI driver needs grpcio. Install Ostraka's extra `cosi`")
    from ops.cosi.driver import DriverConfig
    from ops.cosi.server import run_server

    endpoint = endpoint.rstrip("/")
    public_endpoint = public_endpoint.rstrip("/") or endpoint
    run_server(DriverConfig(driver_name, endpoint, public_endpoint, region, root), socket)


def _check_options(endpoint: str, public_endpoint: str, driver_name: str, socket: str) -> None:
    if not endpoint:
        raise ConfigError("--endpoint must be the URL of the store's S3 port")
    check_base_url("--endpoint", endpoint)
    check_base_url("--public-endpoint", public_endpoint)
    if not _DRIVER_NAME_PATTERN.fullmatch(driver_name):
        raise ConfigError(
            f"--driver-name must be a domain name of at most 63 characters, not {driver_name!r}"
        )
    if not _SOCKET_ADDRESS_PATTERN.fullmatch(socket):
        raise ConfigError(f"--socket must be like unix:///var/lib/cosi/cosi.sock, not {socket!r}")
