"""The `ostraka` command line."""

import functools
import os
import pkgutil
import sys
from collections.abc import Sequence
from itertools import takewhile
from pathlib import Path
from typing import Annotated, Any, Final

import typer

from ops.cli.errors import ErrorReportingGroup
from ops.cli.option_groups import with_option_groups
from ops.cli.usage.completion import Shell, completion_script
from ops.cli.usage.invocation import parse_invocation
from ops.cli.usage.simple_values import convert_simple_values
from ops.cli.usage.tree import Command, describe_command
from ops.config.credentials import credentials_for_store
from ops.config.environment import CLUSTER_KEY_FILE, USE_PROXY
from ops.config.errors import ConfigError
from ops.config.initial_buckets import BucketOption, parse_initial_buckets
from ops.config.log_options import LogOptions
from ops.config.port_options import AdminPort, Bind, Port, S3Options, SignInFile
from ops.config.serve import ServeConfig, drive_settings
from ops.errors import convert_errors
from ops.processes.output import configure_logging
from placement.schemes import Scheme

_COMMANDS: Final = {
    "serve": "main:serve",
    "server": "minio_server:server",
    "sandbox": "sandbox:sandbox",
    "up": "machine:up",
    "invite": "machine:invite",
    "leave": "machine:leave",
    "root-keys": "machine:root_keys",
    "node": "cluster:node",
    "gateway": "cluster:gateway",
    "keeper": "cluster:keeper",
    "maintain-etcd": "maintain_etcd:maintain_etcd",
    "console": "console:console",
    "cosi": "cosi:cosi",
    "import": "importing:import_store",
    "version": "main:show_version",
    "help": "main:show_help",
    "completion": "main:completion",
}
"""Each command's module in `ops.cli` and its function. A command imports no other's module."""


def show_version() -> None:
    """Show the version."""
    from importlib.metadata import version

    typer.echo(f"ostraka {version('ostraka')}")


def _show_version(wanted: bool) -> None:
    if wanted:
        show_version()
        raise typer.Exit


def ostraka(
    _: Annotated[
        bool,
        typer.Option("--version", help="Show the version.", callback=_show_version, is_eager=True),
    ] = False,
) -> None:
    """An S3-compatible object store with erasure coding."""
    if USE_PROXY in os.environ:
        from gateway.http_client.proxies import parse_proxy_settings

        with convert_errors(ValueError, to=ConfigError):
            parse_proxy_settings(os.environ)


@with_option_groups
def serve(
    s3: S3Options,
    logs: LogOptions,
    directory: Annotated[
        str, typer.Argument(metavar="DIR", help="Directory of the store's metadata and keys.")
    ],
    drives: Annotated[
        int | None,
        typer.Option(help="Number of drive directories to create under DIR (default 6)."),
    ] = None,
    drive: Annotated[
        list[str] | None,
        typer.Option(
            metavar="PATH",
            help="Mount point of a drive. Repeat for each drive, or give a range like '/mnt/d{1...6}'.",
        ),
    ] = None,
    scheme: Annotated[
        str | None,
        typer.Option(
            metavar="K+M",
            help="Data and parity shards per object (default: depends on the number of drives; 4+2 for "
            "six).",
        ),
    ] = None,
    less_redundancy: Annotated[
        bool,
        typer.Option(
            "--less-redundancy",
            help="Accept a --scheme that tolerates fewer lost drives than the store's current"
            " scheme. Stored objects keep their scheme.",
        ),
    ] = False,
    bucket: BucketOption = None,
    port: Port = 9000,
    admin_port: AdminPort = 9001,
    console_port: Annotated[
        int | None, typer.Option(help="Port of the web console (default: no console).")
    ] = None,
    public_endpoint: Annotated[
        str,
        typer.Option(
            metavar="URL",
            help="URL at which browsers reach S3, for the console's links (default: --port on the "
            "console's host name).",
        ),
    ] = "",
    sign_in: SignInFile = None,
    bind: Bind = "127.0.0.1",
    key_on_drives: Annotated[
        bool,
        typer.Option(
            help="Also store the cluster key and root's credentials on the drives, so that a lost "
            "DIR can be recreated from the drives alone."
        ),
    ] = False,
    cluster_key_file: Annotated[
        Path | None,
        typer.Option(
            metavar="FILE",
            envvar=CLUSTER_KEY_FILE,
            help="File with the cluster key (32 random bytes), kept outside DIR so that a lost DIR "
            "can be recreated from the drives. Default: a key that is generated in DIR.",
        ),
    ] = None,
) -> None:
    """Run a whole store on this machine, in the foreground.

    The first start creates the store. Later starts need only DIR to find the drives.

    Root's keys come from OSTRAKA_ROOT_ACCESS_KEY and OSTRAKA_ROOT_SECRET_KEY. These are not written
    to DIR/credentials.json, so set them for every start. Without the variables, random keys are
    generated once and kept in that file.
    """
    from ops.config.sign_in_file import read_sign_in_file
    from ops.processes.serve import run_store  # slow to import

    configure_logging(logs, "serve")
    with convert_errors(ValueError, to=ConfigError):
        credentials = credentials_for_store(os.environ)
        config = ServeConfig(
            directory=_parse_directory(directory),
            drives=drive_settings(_parse_directory(directory), drives, tuple(drive or ())),
            scheme=Scheme.parse(scheme) if scheme else None,
            less_redundancy=less_redundancy,
            console_port=console_port,
            public_endpoint=public_endpoint,
            sign_in=read_sign_in_file(sign_in),
            key_on_drives=key_on_drives,
            initial_buckets=parse_initial_buckets(bucket),
            cluster_key=_read_cluster_key(cluster_key_file) if cluster_key_file else None,
            gateway=s3.to_config(bind, port, admin_port),
        )
    raise typer.Exit(run_store(config, credentials))


def show_help(
    words: Annotated[
        list[str] | None, typer.Argument(metavar="COMMAND", help="The words of a command's name.")
    ] = None,
) -> None:
    """Show the help of a command."""
    _print_help(parse_invocation(command_tree(), words or ()).command)


def _print_help(command: Command) -> None:
    from ops.cli.usage.help import format_help  # not needed to start a process

    typer.echo(format_help(command))


def completion(
    shell: Annotated[Shell, typer.Argument(metavar="SHELL", help="bash, zsh or fish.")],
) -> None:
    """Print a script that completes commands and options in a shell.

    The Debian package installs these scripts.
    """
    typer.echo(completion_script(command_tree(), shell), nl=False)


def _read_cluster_key(path: Path) -> bytes:
    from ops.store.cluster_settings import read_cluster_key_file  # imports the etcd client

    return read_cluster_key_file(path)


def _parse_directory(directory: str) -> Path:
    if not directory or "\0" in directory:
        raise ConfigError("DIR must name a directory")
    if "://" in directory:
        raise ConfigError(f"DIR must be a local directory, not a URL like {directory}")
    if "{" in directory and ".." in directory and not os.path.lexists(directory):
        raise ConfigError(
            "DIR must be a single directory, for the metadata and keys. Give it first, and for the "
            f"drives use --drive '{directory}'"
        )
    return Path(directory).absolute()


def _open_standard_streams() -> None:
    """Open /dev/null for standard streams that the caller closed (`<&-`).

    Otherwise the next files would get their descriptors, and output would go into a lock file or a
    socket.
    """
    while (descriptor := os.open(os.devnull, os.O_RDWR)) <= 2:
        pass
    os.close(descriptor)
    sys.stdout = sys.stdout or os.fdopen(1, "w")
    sys.stderr = sys.stderr or os.fdopen(2, "w")


def _strip_carriage_returns() -> None:
    """Remove the CR that an environment file with Windows line endings leaves in each variable."""
    for name, value in os.environ.items():
        if name.startswith("OSTRAKA_") and value.endswith("\r"):
            os.environ[name] = value.removesuffix("\r")


def main() -> None:
    _open_standard_streams()
    _strip_carriage_returns()
    sys.exit(run(sys.argv[1:]))


def build_app(only: str = "") -> typer.Typer:
    """Return the commands other than `admin`, or `only` one of them."""
    app = typer.Typer(
        name="ostraka",
        cls=ErrorReportingGroup,
        no_args_is_help=True,
        add_completion=False,
        pretty_exceptions_enable=False,
    )
    app.callback()(ostraka)
    for name in [only] if only else _COMMANDS:
        app.command(name)(pkgutil.resolve_name(f"ops.cli.{_COMMANDS[name]}"))
    return app


@functools.cache
def build_cli_parser(*, with_admin: bool, only: str = "") -> Any:
    """Return the command-line parser. `admin` is optional because it is slow to import."""
    if with_admin:
        from ops.cli.admin.main import admin

        below = admin
    else:
        below = typer.Typer(help="Inspect and administer a store.")
    app = build_app(only)
    app.add_typer(below, name="admin")
    parser = typer.main.get_command(app)
    convert_simple_values(parser)
    return parser


def command_tree() -> Command:
    """Describe all commands, including those of `admin`."""
    return describe_command(build_cli_parser(with_admin=True, only=""))


def run(argv: Sequence[str]) -> int:
    """Run a command line and return its exit status."""
    status = 1
    try:
        status = _parse_and_run(argv)
    finally:
        if status != 0 and _is_sandbox_shell_command(argv):
            from ops.sandbox.command import print_failure_for_eval

            print_failure_for_eval()
    return status


def _is_sandbox_shell_command(argv: Sequence[str]) -> bool:
    """Return whether the command is `sandbox --shell`, even if its options cannot be parsed."""
    words = {word.partition("=")[0] for word in takewhile(lambda word: word != "--", argv)}
    return {"sandbox", "--shell"} <= words


def _parse_and_run(argv: Sequence[str]) -> int:
    if argv[:1] == ["minio"] and "server" in argv:  # a container's `command: minio server /data`
        argv = argv[1:]
    first = next((word for word in argv if word != "help"), "")
    may_be_admin = first == "admin" or (first.startswith("-") and "admin" in argv)
    only = first if first in _COMMANDS else ""
    parser = build_cli_parser(with_admin=may_be_admin, only=only)
    call = parse_invocation(describe_command(parser), argv)
    try:
        if call.wants_help or (call.command.children and not call.rest):
            _print_help(call.command)
            return 0 if call.wants_help else 2
        status = parser(call.argv, prog_name="ostraka", standalone_mode=False)
    except typer.TyperException as error:  # the command line cannot be parsed
        from ops.cli.usage.hints import explain_usage_error

        typer.echo(f"ostraka: {explain_usage_error(command_tree(), argv, error)}", err=True)
        return 2
    except typer.Abort:
        typer.echo("ostraka: stopped", err=True)
        return 1
    except BrokenPipeError:  # the reader has exited, as `head` does
        sys.stdout = open(os.devnull, "w")  # noqa: SIM115 - takes the final flush
        return 1
    return status if isinstance(status, int) else 0
