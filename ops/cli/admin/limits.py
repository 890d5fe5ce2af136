"""`ostraka admin bucket`, the `quota` commands and `ostraka admin settings`."""

from collections.abc import Callable, Iterator
from typing import Annotated, Any, Final

import typer
from typer.core import TyperGroup

from gateway.domain.storage.compression import CompressionMode
from ops.admin.compression import BucketCompression
from ops.admin.limits import (
    AccountView,
    BucketPage,
    BucketUsage,
    BucketView,
    QuotaLimits,
    SettingsView,
)
from ops.cli.admin.options import AdminOptions, Bucket, command, named_resource_path
from ops.cli.admin.output import print_json, print_outcome, print_table, time_text
from ops.config.errors import ConfigError
from ops.config.keep_times import format_history_retention
from ops.config.option_types import duration_option, size_option
from ops.config.port_options import DefaultKeep, parse_default_history_retention
from ops.config.quantities import parse_size
from ops.errors import convert_errors
from ops.keeper.job_status import RetainedAmount
from ops.text.units import size_text
from placement.recovery_speed import RecoverySpeed

_BUCKETS_PATH: Final = "/api/v1/buckets"
_SETTINGS_PATH: Final = "/api/v1/settings"
_DEFAULT_MODE: Final = "default"

bucket_app = typer.Typer(
    help="Show buckets, and set their quotas and schemes.", no_args_is_help=True
)
settings_app = typer.Typer(help="Show and change store-wide settings.", no_args_is_help=True)

MaxBytes = Annotated[
    str | None,
    typer.Option(metavar="SIZE", help="Size limit, such as 10GiB or 500MB. Default: no limit."),
]

MaxObjects = Annotated[
    int | None, typer.Option(help="Limit on objects and versions. Default: no limit.")
]


class DefaultToSetCommandGroup(TyperGroup):
    """A command group whose default command is `set`: `quota BUCKET` means `quota set BUCKET`."""

    default_command = "set"

    def resolve_command(self, ctx: Any, args: list[str]) -> Any:
        if args and args[0] not in self.commands and not args[0].startswith("-"):
            args = [self.default_command, *args]
        return super().resolve_command(ctx, args)


@command(bucket_app, "list")
def list_buckets(options: AdminOptions) -> None:
    """List buckets with their sizes, object counts and how long they keep history."""
    pages = options.pages(
        BucketPage, _BUCKETS_PATH, {}, lambda page: page.buckets[-1].name if page.more else None
    )
    buckets = [bucket for page in pages for bucket in page.buckets]
    if options.as_json:
        print_json(buckets)
        return
    print_table(
        ("bucket", "account", "versioning", "objects", "size", "quota", "history"),
        (
            (
                each.name,
                each.owner,
                each.versioning or "off",
                *_usage_cells(each.held),
                _quota_text(each.quota),
                _history_retention_cell(each),
            )
            for each in buckets
        ),
        optional=("account",),
    )


@command(bucket_app, "show")
def show_bucket(options: AdminOptions, bucket: Bucket) -> None:
    """Show a bucket's settings and usage."""
    view = options.get(BucketView, named_resource_path(_BUCKETS_PATH, bucket))
    _print_response(options, view, _bucket_lines)


@command(bucket_app, "compression")
def bucket_compression(
    options: AdminOptions,
    name: Bucket,
    mode: Annotated[
        str | None,
        typer.Argument(
            metavar="MODE",
            help="`on`, `off`, `default` for the store's setting, or `on-with-encryption` to"
            " compress encrypted objects too, whose stored size then reveals something about their"
            " content. Omit it to show the current mode.",
        ),
    ] = None,
) -> None:
    """Show or set whether a bucket's new objects are compressed. For stored ones, see `reencode`."""
    path = f"{named_resource_path(_BUCKETS_PATH, name)}/compression"
    if mode is None:
        result = options.get(BucketCompression, path)
    elif mode == _DEFAULT_MODE:
        result = options.request(BucketCompression, "DELETE", path)
    elif mode in list(CompressionMode):
        result = options.request(BucketCompression, "PUT", path, {"compression": mode})
    else:
        raise ConfigError(
            f"MODE must be {', '.join(CompressionMode)} or {_DEFAULT_MODE}, not {mode!r}"
        )
    whose = "its own setting" if result.own else "the default"
    message = f"bucket {result.bucket}: compression {result.compression} ({whose})"
    if result.is_ineffective:
        message += (
            ". Nothing is compressed, because all new objects are encrypted. To compress them, use"
            f" {CompressionMode.ON_WITH_ENCRYPTION}."
        )
    print_outcome(result, message, as_json=options.as_json)


@command(settings_app, "show")
def show_settings(options: AdminOptions) -> None:
    """Show the store-wide settings."""
    _print_response(options, options.get(SettingsView, _SETTINGS_PATH), _settings_lines)


@command(settings_app, "set")
def change_settings(
    options: AdminOptions,
    default_encryption: Annotated[
        str | None,
        typer.Option(
            metavar="AES256|none",
            help="Encryption for buckets without their own rule. AES256 is SSE-S3.",
        ),
    ] = None,
    bucket_metrics: Annotated[
        int | None,
        typer.Option(help="Number of buckets, largest first, that get their own metrics."),
    ] = None,
    orphan_retention_hours: Annotated[
        float | None,
        duration_option(
            "Time to keep shards that no record refers to. A bare number is hours. Initially 72h.",
            "h",
        ),
    ] = None,
    recovery_speed: Annotated[
        RecoverySpeed | None,
        typer.Option(
            help="How much of a drive's time rebuilds and other background jobs get while clients"
            " use the drive. Initially normal."
        ),
    ] = None,
    default_keep: DefaultKeep = None,
    history_max_bytes: Annotated[
        int | None,
        size_option(
            "Stored bytes that only an account's default history keeps, at which its writes are"
            " rejected. Initially 0, which means a quarter of the drives' capacity."
        ),
    ] = None,
    history_max_changes: Annotated[
        int | None,
        typer.Option(
            min=0,
            help="Number of changes in an account's default history at which its writes are"
            " rejected. Initially 0, which derives it from the room that the metadata has.",
        ),
    ] = None,
    default_compression: Annotated[
        CompressionMode | None,
        typer.Option(
            help="Compression of new objects in buckets without their own setting. `on` leaves out"
            " encrypted objects, because a compressed size reveals something about the content."
            " Initially off."
        ),
    ] = None,
    small_objects_on_ssd: Annotated[
        int | None,
        size_option(
            "Put new objects of up to this size, such as 128KiB, on the SSDs and larger ones on the"
            " hard disks. Initially 0, which uses all drives for all objects."
        ),
    ] = None,
    minio_compatibility: Annotated[
        bool | None,
        typer.Option(
            help="Follow MinIO where it differs from AWS, as for keys with a leading slash and CORS. Initially off."
        ),
    ] = None,
) -> None:
    """Change store-wide settings. They apply at once."""
    keep_seconds = parse_default_history_retention(default_keep)
    values = {
        "default_encryption": default_encryption,
        "bucket_metrics": bucket_metrics,
        "orphan_retention_hours": orphan_retention_hours,
        "recovery_speed": recovery_speed,
        "default_keep_seconds": keep_seconds,
        "history_max_bytes": history_max_bytes,
        "history_max_changes": history_max_changes,
        "default_compression": default_compression,
        "small_objects_on_ssd_bytes": small_objects_on_ssd,
        "minio_compatibility": minio_compatibility,
    }
    body = {name: value for name, value in values.items() if value is not None}
    if not body:
        raise ConfigError("give --default-encryption or another setting; --help lists them")
    _print_response(
        options, options.request(SettingsView, "PUT", _SETTINGS_PATH, body), _settings_lines
    )


def _print_response[T](
    options: AdminOptions, response: T, lines: Callable[[T], Iterator[str]]
) -> None:
    if options.as_json:
        print_json(response)
    else:
        typer.echo("\n".join(lines(response)))


def _bucket_lines(bucket: BucketView) -> Iterator[str]:
    yield f"bucket {bucket.name} of account {bucket.owner}, created {time_text(bucket.created_ms)}"
    yield f"  region      {bucket.region}"
    yield f"  versioning  {bucket.versioning or 'off'}"
    yield f"  quota       {_quota_text(bucket.quota) or 'none'}"
    if bucket.compression is not None:
        yield f"  compression {bucket.compression}{'' if bucket.has_own_compression else ' (default)'}"
    if bucket.retained is not None:
        yield f"  history     {_history_size_text(bucket.retained)}"
    if (usage := bucket.held) is None:
        return
    if usage.source == "at least":
        yield "  the bucket is too large to count now; it holds at least:"
    yield f"  objects     {usage.objects}, {size_text(usage.size_bytes)}"
    yield f"  versions    {usage.noncurrent}, {size_text(usage.noncurrent_bytes)}"
    yield f"  parts       {usage.parts}, {size_text(usage.parts_bytes)}"
    if usage.saved_bytes > 0:
        yield f"  saved       {size_text(usage.saved_bytes)} by compression"


def _account_lines(account: AccountView) -> Iterator[str]:
    yield f"account {account.name} ({account.account_id})"
    yield f"  quota    {_quota_text(account.quota) or 'none'}"
    if account.quota is not None:
        yield f"  objects  {account.objects}"
        yield f"  size     {size_text(account.size_bytes)}"
    if account.retained is not None:
        yield f"  history  {_history_size_text(account.retained)}"


def _history_size_text(retained: RetainedAmount) -> str:
    return f"{retained.records} changes, {size_text(retained.size_bytes)} (outside the quota)"


def _settings_lines(settings: SettingsView) -> Iterator[str]:
    yield f"default encryption  {settings.default_encryption}"
    if settings.default_compression is not None:
        yield f"default compression {settings.default_compression}"
    yield f"MinIO compatibility {'on' if settings.minio_compatibility else 'off'}"
    yield f"bucket metrics      {settings.bucket_metrics or 'none'}"
    if settings.orphan_retention_hours is not None:
        yield f"orphan retention    {settings.orphan_retention_hours:g} hours"
    if settings.recovery_speed is not None:
        yield f"recovery speed      {settings.recovery_speed}"
    if settings.history_max_changes is not None:
        size = settings.history_max_bytes
        most = "a quarter of the drives" if size is None else size_text(size)
        yield f"default history     {format_history_retention(settings.default_keep_seconds or 0)}"
        changes = f"{settings.history_max_changes} changes per account"
        origin = " (automatic)" if settings.is_history_max_changes_automatic else ""
        yield f"history limit       {most} or {changes}{origin}"
    if (size := settings.small_objects_on_ssd_bytes) is not None:
        where = f"on the SSDs up to {size_text(size)}" if size else "on all drives"
        yield f"small objects       {where}"


def _history_retention_cell(bucket: BucketView) -> str:
    if bucket.keep_seconds is None:
        return ""
    return format_history_retention(bucket.keep_seconds) + (
        " (default)" if bucket.has_default_history else ""
    )


def _usage_cells(usage: BucketUsage | None) -> tuple[str, str]:
    if usage is None:
        return "", ""
    size = usage.size_bytes + usage.noncurrent_bytes + usage.parts_bytes
    return str(usage.objects + usage.noncurrent), size_text(size)


def _quota_text(quota: QuotaLimits | None) -> str:
    limits = []
    if quota is not None and quota.max_bytes is not None:
        limits.append(size_text(quota.max_bytes))
    if quota is not None and quota.max_objects is not None:
        limits.append(f"{quota.max_objects} objects")
    return ", ".join(limits)


def _build_quota_commands[T](
    collection: str, metavar: str, subject: str, model: type[T], lines: Callable[[T], Iterator[str]]
) -> typer.Typer:
    """Return the `quota` commands for buckets or for accounts."""
    app = typer.Typer(
        cls=DefaultToSetCommandGroup, help=f"Limit the size of {subject}.", no_args_is_help=True
    )
    Name = Annotated[  # noqa: N806 - a type
        str, typer.Argument(metavar=metavar, help=f"Name of the {metavar.lower()}.")
    ]

    def send(
        options: AdminOptions, method: str, name: str, quota: QuotaLimits | None = None
    ) -> None:
        path = f"{named_resource_path(collection, name)}/quota"
        _print_response(options, options.request(model, method, path, quota), lines)

    @command(app, "set", help=f"Set the quota of {subject}. A limit that is not given is removed.")
    def set_quota(
        options: AdminOptions,
        name: Name,
        max_bytes: MaxBytes = None,
        max_objects: MaxObjects = None,
    ) -> None:
        if max_bytes is None and max_objects is None:
            raise ConfigError(
                "give --max-bytes, --max-objects or both; to remove a quota, use `clear`"
            )
        with convert_errors(ValueError, to=ConfigError):
            size_bytes = None if max_bytes is None else parse_size(max_bytes)
        if max_objects is not None and max_objects < 0:
            raise ConfigError("--max-objects must not be negative")
        send(options, "PUT", name, QuotaLimits(size_bytes, max_objects))

    @command(app, "show", help=f"Show the quota and usage of {subject}.")
    def show_quota(options: AdminOptions, name: Name) -> None:
        send(options, "GET", name)

    @command(app, "clear", help="Remove the quota.")
    def clear_quota(options: AdminOptions, name: Name) -> None:
        send(options, "DELETE", name)

    return app


bucket_quota_app = _build_quota_commands(
    _BUCKETS_PATH, "BUCKET", "a bucket", BucketView, _bucket_lines
)
account_quota_app = _build_quota_commands(
    "/api/v1/accounts", "ACCOUNT", "all buckets of an account together", AccountView, _account_lines
)
