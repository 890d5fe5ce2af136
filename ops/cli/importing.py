"""The command `ostraka import`. Its modules are loaded only when it runs."""

import asyncio
import gc
import os
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Final

import typer

from gateway.s3.addressing import is_bucket_name
from gateway.s3.signing import SigningCredentials
from ops.config.credentials import credentials_from_environment, source_credentials_from_environment
from ops.config.environment import ROOT_ACCESS_KEY, ROOT_SECRET_KEY
from ops.config.errors import ConfigError
from ops.config.gateway import check_base_url
from ops.config.mistyped_paths import expand_ranges
from ops.config.quantities import parse_size, strip_per_second
from ops.errors import OperationFailed, convert_errors
from ops.importing.endpoints import REGION_PATTERN, Endpoint, Keys, read_profile_keys
from ops.store.running_store import find_running_stores
from placement.runtime.malloc import tune_allocator
from placement.runtime.tls import TlsFiles, client_context

if TYPE_CHECKING:
    from ops.cli.import_output import ImportOutput
    from ops.importing.run import ImportOptions

_DEFAULT_REGION: Final = "us-east-1"
_GC_THRESHOLD: Final = 50_000
_DRIVES_MAX: Final = 10_000
_TRANSFERS_MAX: Final = 64
_BANDWIDTH_BYTES_MIN: Final = 10_000


def import_store(
    source: Annotated[str, typer.Argument(metavar="SOURCE", help="URL of the store to copy from.")],
    bucket: Annotated[
        list[str] | None,
        typer.Option(
            metavar="NAME",
            help="Bucket to import, or OLD=NEW to rename it. Repeat for several (default: all).",
        ),
    ] = None,
    prefix: Annotated[
        str, typer.Option(metavar="TEXT", help="Import only the keys that start with this.")
    ] = "",
    skip: Annotated[
        list[str] | None,
        typer.Option(
            metavar="NAME",
            help="Leave out `identities`, `versions`, `object-tags`, or a bucket setting such as "
            "`lifecycle`. Repeatable.",
        ),
    ] = None,
    dry_run: Annotated[
        bool, typer.Option("--dry-run", help="List what would be copied and what cannot be.")
    ] = False,
    no_delete: Annotated[
        bool, typer.Option("--no-delete", help="Keep the objects that were deleted in SOURCE.")
    ] = False,
    same_source: Annotated[
        bool,
        typer.Option("--same-source", help="Treat earlier imports into a bucket as from SOURCE."),
    ] = False,
    source_drive: Annotated[
        list[str] | None,
        typer.Option(metavar="DIR", help="Drive of MinIO to search for unlisted keys. Repeatable."),
    ] = None,
    keys_from: Annotated[
        Path | None,
        typer.Option(
            metavar="FILE", help="Keys that SOURCE does not list, as lines of BUCKET/KEY."
        ),
    ] = None,
    directory: Annotated[
        Path | None,
        typer.Option(
            "--dir",
            metavar="DIR",
            help="Directory of the store to copy to (default: the store that runs on this machine).",
        ),
    ] = None,
    endpoint: Annotated[
        str, typer.Option(metavar="URL", help="URL of the S3 port of a store on another machine.")
    ] = "",
    ca_file: Annotated[
        Path | None, typer.Option(metavar="FILE", help="CA certificates that verify --endpoint.")
    ] = None,
    source_ca_file: Annotated[
        Path | None, typer.Option(metavar="FILE", help="CA certificates that verify SOURCE.")
    ] = None,
    source_region: Annotated[
        str, typer.Option(metavar="NAME", help="Region of SOURCE, if it does not name one itself.")
    ] = _DEFAULT_REGION,
    source_profile: Annotated[
        str, typer.Option(metavar="NAME", help="Profile of the aws CLI with the keys of SOURCE.")
    ] = "",
    requester_pays: Annotated[
        bool, typer.Option("--requester-pays", help="Accept the charges for reading from SOURCE.")
    ] = False,
    bucket_export: Annotated[
        Path | None,
        typer.Option(
            metavar="FILE", help="Read bucket settings from `mc admin cluster bucket export`."
        ),
    ] = None,
    iam_export: Annotated[
        Path | None,
        typer.Option(metavar="FILE", help="Read identities from `mc admin cluster iam export`."),
    ] = None,
    transfers: Annotated[int, typer.Option(help="Number of concurrent transfers.")] = 32,
    bandwidth: Annotated[
        str,
        typer.Option(metavar="SIZE", help="Bytes per second, such as 50MB (default: no limit)."),
    ] = "",
    verbose: Annotated[
        bool, typer.Option("--verbose", help="List every version that is copied or changed.")
    ] = False,
    as_json: Annotated[bool, typer.Option("--json", help="Print the report as JSON.")] = False,
) -> None:
    """Copy buckets, objects and users from MinIO or another S3 store.

    The source's keys come from OSTRAKA_SOURCE_ACCESS_KEY and OSTRAKA_SOURCE_SECRET_KEY. Repeat the
    command to resume or to catch up. The exit status is 1 if anything was left behind, or was
    hidden from those keys.
    """
    import uvloop

    from ops.cli.import_output import ImportOutput
    from ops.importing.report import Phase
    from ops.importing.run import SKIPPABLE, ImportOptions
    from ops.importing.stores import ImportFailure, ImportStopped

    output, problem = ImportOutput(as_json=as_json, dry_run=dry_run, verbose=verbose), ""
    is_attended = os.isatty(0) and os.isatty(2) and not as_json
    if not 1 <= transfers <= _TRANSFERS_MAX:
        raise ConfigError(f"--transfers must be 1 to {_TRANSFERS_MAX}")
    if unknown := set(skip or ()) - set(SKIPPABLE):
        raise ConfigError(f"--skip takes {', '.join(SKIPPABLE)}, not {min(unknown)!r}")
    origin = _source_endpoint(source, source_region, source_ca_file, source_profile)
    destination = _find_destination(directory, endpoint, ca_file)
    if origin.url == destination.url:
        raise ConfigError(f"{origin.url} is both SOURCE and the store to copy to")
    options = ImportOptions(
        source=replace(origin, is_requester_paying=requester_pays),
        destination=destination,
        state_directory=_state_directory(),
        buckets=_parse_buckets(bucket or []),
        prefix=prefix,
        skipped=frozenset(skip or ()),
        bucket_export=bucket_export,
        iam_export=iam_export,
        transfers=transfers,
        bytes_per_second=_parse_bandwidth(bandwidth),
        dry_run=dry_run,
        no_delete=no_delete,
        confirm_deletion=output.confirm_deletion if is_attended else None,
        is_same_source=same_source,
        source_drives=_expand_drives(source_drive or []),
        keys_file=keys_from,
    )
    tune_allocator()
    gc.freeze()  # collections would otherwise scan all modules again and again
    gc.set_threshold(_GC_THRESHOLD)
    try:
        uvloop.run(_run_with_progress(options, output))
    except (ImportFailure, ImportStopped) as failure:
        problem = str(failure)
    except KeyboardInterrupt:
        problem = "The import was interrupted. Repeat the command to resume."
    output.print_summary(problem)
    if problem:
        deletions = output.describe_deletions() if output.report.phase is not Phase.PLAN else ""
        raise OperationFailed(f"{problem} {deletions}".rstrip())
    raise typer.Exit(1 if output.report.left_behind else 0)


async def _run_with_progress(options: ImportOptions, output: ImportOutput) -> None:
    from ops.importing.run import run_import

    progress = asyncio.create_task(output.show_progress())
    try:
        await run_import(options, output.report)
    finally:
        progress.cancel()


def _source_endpoint(url: str, region: str, ca_file: Path | None, profile: str) -> Endpoint:
    if "@" in url:  # do not echo the keys
        raise ConfigError("SOURCE must not contain keys. Put them into the environment")
    check_base_url("SOURCE", url or " ")
    if not REGION_PATTERN.fullmatch(region):
        raise ConfigError(f"--source-region must be like eu-west-1, not {region!r}")

    def read_keys() -> Keys:
        if profile:
            return read_profile_keys(profile)
        keys, token = source_credentials_from_environment(os.environ)
        return keys.access_key, str(keys.secret_key), str(token)

    access_key, secret_key, token = read_keys()
    credentials = SigningCredentials(access_key, secret_key, region, token)
    return Endpoint(url.rstrip("/"), credentials, _checked_ca_file(ca_file), read_keys=read_keys)


def _parse_buckets(values: list[str]) -> dict[str, str]:
    """Return the names of the buckets in the source, by their names in Ostraka."""
    buckets: dict[str, str] = {}
    for value in values:
        old, is_renamed, new = value.partition("=")
        if not old or "/" in value or (is_renamed and not is_bucket_name(new)):
            raise ConfigError(f"--bucket takes NAME or OLD=NEW with valid names, not {value!r}")
        if buckets.setdefault(new or old, old) != old:
            raise ConfigError(f"--bucket gives two buckets the name {new or old}")
    return buckets


def _expand_drives(patterns: list[str]) -> tuple[Path, ...]:
    with convert_errors(ValueError, to=ConfigError, about="--source-drive"):
        return tuple(Path(one) for each in patterns for one in expand_ranges(each, _DRIVES_MAX))


def _find_destination(directory: Path | None, endpoint: str, ca_file: Path | None) -> Endpoint:
    """Return the store to copy to. A default port is never tried, because MinIO has the same one."""
    from ops.cli.admin.client import URL_DEFAULT, directory_from_environment, find_admin_port

    check_base_url("--endpoint", endpoint)
    keys = credentials_from_environment(os.environ)
    if endpoint and directory is None:
        if keys is None:
            raise ConfigError(f"--endpoint needs {ROOT_ACCESS_KEY} and {ROOT_SECRET_KEY}")
        credentials = SigningCredentials(keys.access_key, str(keys.secret_key), _DEFAULT_REGION)
        return Endpoint(endpoint.rstrip("/"), credentials, _checked_ca_file(ca_file))
    if endpoint:
        raise ConfigError("give either --dir or --endpoint")
    is_named = directory is not None or directory_from_environment() is not None
    if not is_named and len(running := find_running_stores()) == 1:
        directory = running[0]
    try:
        address = find_admin_port(URL_DEFAULT, directory)
    except ConfigError:
        if is_named or directory is not None:
            raise
        address = None
    if address is None or not address.s3_url:
        raise ConfigError("name the running store to copy to, with --dir DIR or --endpoint URL")
    keys = address.credentials
    credentials = SigningCredentials(keys.access_key, str(keys.secret_key), address.region)
    return Endpoint(
        address.s3_url, credentials, address.tls_cert, bool(address.tls_cert), is_direct=True
    )


def _checked_ca_file(file: Path | None) -> str:
    if file is None:
        return ""
    try:
        client_context(TlsFiles(str(file)))
    except (OSError, ValueError) as error:
        raise ConfigError(f"{file} must hold CA certificates in PEM format: {error}") from None
    return str(file)


def _parse_bandwidth(text: str) -> int:
    if not text:
        return 0
    with convert_errors(ValueError, to=ConfigError, about="--bandwidth"):
        bytes_per_second = parse_size(strip_per_second(text))
    if bytes_per_second < _BANDWIDTH_BYTES_MIN:
        raise ConfigError("--bandwidth must be at least 10kB. Give a unit, as in 50MB")
    return bytes_per_second


def _state_directory() -> Path:
    home = os.environ.get("XDG_STATE_HOME") or os.path.expanduser("~/.local/state")
    return Path(home, "ostraka", "import")
