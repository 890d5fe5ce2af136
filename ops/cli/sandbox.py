"""The command `ostraka sandbox`."""

import os
from typing import Annotated

import typer

from ops.cli.option_groups import with_option_groups
from ops.config.credentials import credentials_from_environment
from ops.config.errors import ConfigError
from ops.config.gateway import GatewayConfig
from ops.config.initial_buckets import BucketOption, parse_initial_buckets
from ops.config.log_options import LogOptions
from ops.config.minio_compatibility import MinioCompatibilityOption
from ops.config.port_options import Bind
from ops.processes.output import configure_logging


@with_option_groups
def sandbox(
    logs: LogOptions,
    command: Annotated[
        list[str] | None,
        typer.Argument(
            metavar="COMMAND",
            help="A command to run with the AWS_* variables set, after `--`. The store ends with it.",
        ),
    ] = None,
    bucket: BucketOption = None,
    minio_compatibility: MinioCompatibilityOption = False,
    shell: Annotated[
        bool,
        typer.Option(
            "--shell",
            help="Print shell exports and return. The store runs until the calling shell ends.",
        ),
    ] = False,
    parent: Annotated[
        int | None,
        typer.Option(
            metavar="PID", help="End the store when this process ends (default: the caller)."
        ),
    ] = None,
    port: Annotated[int, typer.Option(help="S3 port; 0 takes a free one.")] = 0,
    bind: Bind = "127.0.0.1",
    region: Annotated[
        str, typer.Option(help="Region of the buckets. Clients may sign for any region.")
    ] = "us-east-1",
) -> None:
    """Run a throwaway store for tests, in a temporary directory.

    Once the store is ready, its endpoint and keys are printed as one line of JSON. All its data is
    deleted when this command or its parent ends.

    Root's keys come from OSTRAKA_ROOT_ACCESS_KEY and OSTRAKA_ROOT_SECRET_KEY, or are generated.
    """
    from ops.sandbox.command import run_sandbox
    from ops.sandbox.guardian import SandboxConfig
    from ops.sandbox.owners import default_owners, find_owner
    from ops.store.root_credentials import new_credentials
    from placement.runtime.clock import SystemRandomness

    configure_logging(logs, "sandbox")
    if shell and command:
        raise ConfigError("give either --shell or a command, not both")
    owners = default_owners(skip_writers=shell) if parent is None else [find_owner(parent)]
    config = SandboxConfig(
        gateway=GatewayConfig(
            bind=bind, port=port, admin_port=0, region=region, any_region=True, workers=1
        ),
        credentials=credentials_from_environment(os.environ) or new_credentials(SystemRandomness()),
        buckets=parse_initial_buckets(bucket),
        owners=owners if shell else [*owners, find_owner(os.getpid())],
        is_detached=shell,
        minio_compatibility=minio_compatibility,
    )
    raise typer.Exit(run_sandbox(config, command or ()))
