"""The command `ostraka console`."""

from pathlib import Path
from typing import Annotated

import typer

from ops.cli.option_groups import with_option_groups
from ops.config.errors import ConfigError
from ops.config.gateway import check_admin_url, check_base_url, require_certificate_with_key
from ops.config.log_options import LogOptions
from ops.config.port_options import Region, SignInFile, TlsCert, TlsKey
from ops.processes.output import configure_logging


@with_option_groups
def console(
    logs: LogOptions,
    endpoint: Annotated[
        str, typer.Option(metavar="URL", help="URL of the store's S3 port.")
    ] = "http://127.0.0.1:9000",
    admin_url: Annotated[
        str, typer.Option(metavar="URL", help="URL of the store's admin port; '' for none.")
    ] = "http://127.0.0.1:9001",
    public_endpoint: Annotated[
        str,
        typer.Option(
            metavar="URL",
            help="URL at which browsers reach S3 (default: --endpoint, or its port on the "
            "console's host name if --endpoint is local).",
        ),
    ] = "",
    port: Annotated[int, typer.Option(help="Port of the web console.")] = 9002,
    bind: Annotated[str, typer.Option(help="Address to listen on.")] = "127.0.0.1",
    region: Region = "us-east-1",
    tls_cert: TlsCert = None,
    tls_key: TlsKey = None,
    session_key_file: Annotated[
        Path | None,
        typer.Option(
            metavar="FILE",
            help="File with 32 random bytes that encrypt sessions. Consoles behind one address "
            "must share it (default: a new key at each start).",
        ),
    ] = None,
    sign_in: SignInFile = None,
) -> None:
    """Run the web console, in the foreground."""
    from ops.config.sign_in_file import read_sign_in_file
    from ops.console.store import StoreEndpoints
    from ops.processes.console_command import run_console_command  # slow to import

    configure_logging(logs, "console")
    if not endpoint:
        raise ConfigError("--endpoint must be the URL of the store's S3 port")
    check_base_url("--endpoint", endpoint)
    check_admin_url("--admin-url", admin_url)
    check_base_url("--public-endpoint", public_endpoint)
    require_certificate_with_key(tls_cert, tls_key)
    provider = read_sign_in_file(sign_in)
    place = StoreEndpoints(endpoint, admin_url, region, public_endpoint=public_endpoint)
    certificate = (str(tls_cert or ""), str(tls_key or ""))
    run_console_command(place, bind, port, certificate, session_key_file, provider)
