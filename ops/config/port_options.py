"""Options that the commands share which serve S3."""

from dataclasses import dataclass
from pathlib import Path
from typing import Annotated

import typer

from ops.config.credentials import read_authorization
from ops.config.environment import TRUSTED_PROXIES
from ops.config.gateway import GatewayConfig, default_workers

Port = Annotated[int, typer.Option(help="S3 port.")]
AdminPort = Annotated[int, typer.Option(help="Health, metrics and admin API.")]
WebsitePort = Annotated[
    int | None, typer.Option(help="Buckets' websites, for browsers. Default: none.")
]
Bind = Annotated[str, typer.Option(help="Address of all ports.")]
Region = Annotated[str, typer.Option(help="Region that clients sign for.")]
Workers = Annotated[
    int | None, typer.Option(help="Gateway processes (default: one per usable CPU, at most 16).")
]
TlsCert = Annotated[Path | None, typer.Option(help="Certificate chain, PEM.")]
TlsKey = Annotated[Path | None, typer.Option(help="Private key, PEM.")]
Domain = Annotated[
    list[str] | None,
    typer.Option(help="Accept virtual-host requests for BUCKET.DOMAIN; repeatable."),
]
TrustedProxy = Annotated[
    list[str] | None,
    typer.Option(
        envvar=TRUSTED_PROXIES,
        metavar="ADDRESS|NETWORK",
        help="Trust the client addresses that this proxy reports; repeatable.",
    ),
]
AccessLog = Annotated[
    str, typer.Option(metavar="FILE", help="Append one line for each request; '-' for stdout.")
]
AuditLog = Annotated[
    str,
    typer.Option(
        metavar="FILE|URL",
        help="Append who did what, from where, as JSON lines; or post them to a webhook.",
    ),
]
AuditAuthorizationFile = Annotated[
    Path | None,
    typer.Option(metavar="FILE", help="What the webhook is told in the Authorization header."),
]
EncryptAtRest = Annotated[
    bool, typer.Option(help="Encrypt new objects also when no client or rule asks for it.")
]
Vault = Annotated[
    Path | None,
    typer.Option(metavar="FILE", help="JSON: HashiCorp Vault's transit keys for SSE-KMS."),
]

SignInFile = Annotated[
    Path | None,
    typer.Option(
        "--sign-in",
        metavar="FILE",
        help="JSON: an OpenID Connect provider that people sign in to the console with.",
    ),
]


@dataclass(frozen=True, slots=True, kw_only=True)
class S3Options:
    """Of each command that runs gateways; each field is an option of that name."""

    website_port: WebsitePort = None
    region: Region = "us-east-1"
    workers: Workers = None
    tls_cert: TlsCert = None
    tls_key: TlsKey = None
    domain: Domain = None
    trusted_proxy: TrustedProxy = None
    access_log: AccessLog = ""
    audit_log: AuditLog = ""
    audit_authorization_file: AuditAuthorizationFile = None
    encrypt_at_rest: EncryptAtRest = False
    customer_keys_over_http: Annotated[
        bool,
        typer.Option(help="Accept SSE-C keys without TLS: for use behind a proxy that ends it."),
    ] = False
    vault: Vault = None

    def to_config(
        self, bind: str = "127.0.0.1", port: int = 9000, admin_port: int = 9001
    ) -> GatewayConfig:
        """Read the files that the options name, and validate everything. Raises ConfigError."""
        from ops.config.vault_file import read_vault_file  # slow to import

        return GatewayConfig(
            bind=bind,
            port=port,
            admin_port=admin_port,
            website_port=self.website_port,
            region=self.region,
            workers=default_workers() if self.workers is None else self.workers,
            tls_cert=self.tls_cert,
            tls_key=self.tls_key,
            domains=tuple(self.domain or ()),
            trusted_proxies=tuple(self.trusted_proxy or ()),
            access_log=self.access_log,
            audit_log=self.audit_log,
            audit_authorization=read_authorization(self.audit_authorization_file),
            encrypt_at_rest=self.encrypt_at_rest,
            customer_keys_over_http=self.customer_keys_over_http,
            vault=read_vault_file(self.vault),
        )
