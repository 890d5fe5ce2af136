"""The commands of `ostraka admin limit`."""

from typing import Annotated, Final
from urllib.parse import quote

import typer

from ops.admin.rate_limits import (
    BYTES_PER_SECOND_MAX,
    BYTES_PER_SECOND_MIN,
    REQUESTS_PER_SECOND_MAX,
    RateLimitPage,
    RateLimitView,
    SubjectKind,
)
from ops.admin.tenant_usage import TenantUsageList
from ops.cli.admin.options import AdminOptions, command
from ops.cli.admin.output import print_json, print_outcome
from ops.cli.admin.rate_limits.tables import describe_limit, print_limits, print_usage
from ops.config.errors import ConfigError
from ops.config.quantities import parse_bandwidth, strip_per_second
from ops.errors import convert_errors

_LIMITS_PATH: Final = "/api/v1/rate-limits"

limit_app = typer.Typer(help="Limit requests and bandwidth, and show usage.", no_args_is_help=True)

Kind = Annotated[
    SubjectKind,
    typer.Argument(metavar="KIND", help="What to limit: account, user, role, key or bucket."),
]
Name = Annotated[
    str,
    typer.Argument(
        metavar="NAME",
        help="Its name, or the ID of an access key. For a user or role outside the root account,"
        " give ACCOUNT/NAME.",
    ),
]


def _parse_request_rate(text: str) -> int:
    try:
        rate = int(strip_per_second(text))
    except ValueError:
        rate = 0
    if not 1 <= rate <= REQUESTS_PER_SECOND_MAX:
        raise typer.BadParameter(
            f"must be a whole number from 1 to {REQUESTS_PER_SECOND_MAX}, like 100 or 100/s"
        )
    return rate


@command(limit_app, "set")
def set_limit(
    options: AdminOptions,
    kind: Kind,
    name: Name,
    requests: Annotated[
        int | None,
        typer.Option(
            parser=_parse_request_rate, metavar="N", help="Requests per second. Default: no limit."
        ),
    ] = None,
    bandwidth: Annotated[
        str | None,
        typer.Option(
            metavar="SIZE",
            help="Bytes per second of uploads and downloads together. Default: no limit.",
        ),
    ] = None,
) -> None:
    """Set a rate limit for the whole store. A rate that is not given is removed."""
    if requests is None and bandwidth is None:
        raise ConfigError("give --requests, --bandwidth or both; to remove a limit, use `clear`")
    with convert_errors(ValueError, to=ConfigError, about="--bandwidth"):
        rate = None if bandwidth is None else parse_bandwidth(bandwidth)
    if rate is not None and not BYTES_PER_SECOND_MIN <= rate <= BYTES_PER_SECOND_MAX:
        raise ConfigError("--bandwidth must be between 1kB and 1PB")
    _send(options, "PUT", kind, name, {"requests_per_second": requests, "bytes_per_second": rate})


@command(limit_app, "show")
def show_limit(options: AdminOptions, kind: Kind, name: Name) -> None:
    """Show a rate limit."""
    _send(options, "GET", kind, name)


@command(limit_app, "clear")
def clear_limit(options: AdminOptions, kind: Kind, name: Name) -> None:
    """Remove a rate limit."""
    _send(options, "DELETE", kind, name)


@command(limit_app, "list")
def list_limits(options: AdminOptions) -> None:
    """List the rate limits, with the requests that each rejected in the last minute."""
    pages = options.pages(RateLimitPage, _LIMITS_PATH, {}, lambda page: page.next)
    limits = sorted(
        (limit for page in pages for limit in page.limits), key=lambda each: (each.kind, each.name)
    )
    if options.as_json:
        print_json(limits)
    else:
        print_limits(limits)


@command(limit_app, "usage")
def show_usage(options: AdminOptions) -> None:
    """Show the busiest users of the last minute, and who was limited."""
    usage = options.get(TenantUsageList, "/api/v1/tenant-usage")
    if options.as_json:
        print_json(usage)
    else:
        print_usage(usage)


def _send(
    options: AdminOptions, method: str, kind: SubjectKind, name: str, body: object = None
) -> None:
    limit = options.request(RateLimitView, method, f"{_LIMITS_PATH}/{kind}/{quote(name)}", body)
    print_outcome(limit, describe_limit(limit), as_json=options.as_json)
