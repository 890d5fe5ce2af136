"""The command `ostraka server`, which is `serve` with the command line of `minio server`."""

import os
import sys
from dataclasses import replace
from pathlib import Path
from typing import Annotated

import typer

from ops.cli.option_groups import with_option_groups
from ops.config.initial_buckets import BucketOption
from ops.config.log_options import LogFormat, LogOptions
from ops.config.minio_compatibility import MinioCompatibilityOption
from ops.processes.output import configure_logging, is_json_log, print_status


@with_option_groups
def server(
    logs: LogOptions,
    directories: Annotated[
        list[str] | None,
        typer.Argument(
            metavar="DIR",
            help="Directory of the store. Several, or a range like '/data{1...4}', are one drive"
            " each (default: MINIO_VOLUMES).",
        ),
    ] = None,
    # The second names are those of `serve`, which its messages recommend.
    address: Annotated[
        str,
        typer.Option(
            "--address",
            "--port",
            metavar="[HOST]:PORT",
            help="Address of the S3 port (default: port 9000 on all addresses).",
        ),
    ] = "",
    console_address: Annotated[
        str,
        typer.Option(
            "--console-address",
            "--console-port",
            metavar="[HOST]:PORT",
            help="Address of the web console (default: no console, or :9001 without DIR).",
        ),
    ] = "",
    admin_port: Annotated[
        int, typer.Option(help="Port for metrics and the admin API; 0 for a free port.")
    ] = 0,
    certs_dir: Annotated[
        Path | None,
        typer.Option(
            "--certs-dir",
            "-S",
            help="Serve HTTPS if this directory has public.crt and private.key (default:"
            " ~/.minio/certs).",
        ),
    ] = None,
    bucket: BucketOption = None,
    minio_compatibility: MinioCompatibilityOption = False,
    json: Annotated[bool, typer.Option("--json", help="The same as --log-format json.")] = False,
    _: Annotated[
        bool,
        typer.Option("--quiet", "--anonymous", "--compat", help="Accepted, and has no effect."),
    ] = False,
) -> None:
    """Run a store with the arguments and variables of `minio server`.

    Root's keys come from MINIO_ROOT_USER and MINIO_ROOT_PASSWORD, and are generated if those are not
    set. The buckets in MINIO_DEFAULT_BUCKETS are created. MinIO's own data cannot be served: copy
    it with `ostraka import`. For all other settings, use `ostraka serve`.
    """
    from ops.config.minio_server import (
        MinioArguments,
        create_drive_directories,
        translate_minio_server,
    )
    from ops.processes.serve import run_store  # slow to import

    configure_logging(replace(logs, log_format=LogFormat.JSON) if json else logs, "serve")
    arguments = MinioArguments(
        directories or (), address, console_address, certs_dir, admin_port, bucket or ()
    )
    config, credentials = translate_minio_server(arguments, os.environ)
    config = replace(config, minio_compatibility=minio_compatibility)
    create_drive_directories(config)
    # /minio/health/ready succeeds before the keeper is ready, so a stop may come that early.
    raise typer.Exit(run_store(config, credentials, _print_api_line, interrupted_status=0))


def _print_api_line(url: str, _admin_url: str) -> None:
    """Print the line that scripts wait for in MinIO's log, which is on standard error."""
    print_status(f"API: {url}", sys.stdout if is_json_log() else sys.stderr)
