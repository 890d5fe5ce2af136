"""Translates the arguments and variables of `minio server` into the configuration of `serve`.

Sources: `minio server --help`, and the variables of Bitnami's MinIO image.
"""

import logging
import os
import re
import shutil
import socket
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from gateway.s3.addressing import is_bucket_name
from ops.config.credentials import (
    Credentials,
    credentials_from_environment,
    read_named_secret,
    validate_credentials,
)
from ops.config.errors import ConfigError
from ops.config.gateway import GatewayConfig, check_base_url
from ops.config.initial_buckets import InitialBucket, parse_initial_buckets
from ops.config.mistyped_paths import describe_minio_conflict, expand_ranges
from ops.config.serve import DRIVES_MAX, DriveSetting, ServeConfig
from ops.errors import convert_errors
from storage_node.formats.identity import IDENTITY_NAME

BITNAMI_VOLUME: Final = "/bitnami/minio/data"
BITNAMI_CERTIFICATES: Final = "/certs"
DOCKER_SECRETS_DIRECTORY: Final = Path("/run/secrets")
"""The directory of Docker's secrets, to which the `_FILE` variables may be relative."""
_ALL_ADDRESSES: Final = "0.0.0.0"  # noqa: S104 - MinIO's default
_ADDRESS_PATTERN: Final = re.compile(r"(?:(?:\[([0-9a-fA-F:.]+)\]|([\w.-]*)):)?([0-9]{1,5})")
_KEY_VARIABLES: Final = (
    ("MINIO_ROOT_USER", "MINIO_ROOT_PASSWORD"),
    ("MINIO_ACCESS_KEY", "MINIO_SECRET_KEY"),
)
_STORE_DIRECTORY_PATTERN: Final = re.compile(r"metadata|run|drive[0-9]*")
_SMALL_VOLUME_BYTES: Final = 128 << 20
"""Below this size, a drive's usual reserve would leave little or no room for objects."""
_TRUE_VALUES: Final = ("on", "yes", "true", "1")

_log = logging.getLogger("ostraka.config")


class MinioArguments(NamedTuple):
    """The command line of `ostraka server`. Omitted arguments are empty."""

    directories: Sequence[str] = ()
    address: str = ""
    console_address: str = ""
    certificates: Path | None = None
    admin_port: int = 0
    buckets: Sequence[str] = ()


class MinioVariables:
    """The MINIO_ variables of an environment. Remembers which of them were never read."""

    def __init__(self, environ: Mapping[str, str]) -> None:
        # Compose passes a variable that it cannot substitute as an empty one.
        self._values = {
            name: value.strip()
            for name, value in environ.items()
            if name.startswith("MINIO_") and value.strip()
        }
        self.unread = set(self._values)

    def get(self, *names: str) -> str:
        """Return the value of the first of these variables that is set, or ""."""
        self.unread.difference_update(names)
        return next((self._values[name] for name in names if name in self._values), "")

    def is_on(self, name: str, *, default: bool = False) -> bool:
        return value.lower() in _TRUE_VALUES if (value := self.get(name)) else default


def translate_minio_server(
    arguments: MinioArguments, environ: Mapping[str, str]
) -> tuple[ServeConfig, Credentials | None]:
    """Return the configuration and root's keys, and log what is ignored. Raises ConfigError."""
    variables = MinioVariables(environ)
    if variables.is_on("MINIO_DISTRIBUTED_MODE_ENABLED"):
        raise _distributed_mode_error("MINIO_DISTRIBUTED_MODE_ENABLED")
    credentials = credentials_from_environment(environ) or _read_credentials(variables)
    directories = _find_directories(arguments.directories, variables)
    bind, port, console_port = _parse_addresses(arguments, variables)
    certificate, key = _find_certificate(arguments.certificates, variables)
    region = variables.get("MINIO_SITE_REGION", "MINIO_REGION", "MINIO_REGION_NAME")
    public_endpoint = variables.get("MINIO_SERVER_URL")
    check_base_url("MINIO_SERVER_URL", public_endpoint)
    # With several disks, the store must survive the loss of the one that also holds DIR.
    is_spread = len(directories) > 1
    config = ServeConfig(
        directory=next((d for d in directories if _is_store(d)), directories[0]),
        drives=tuple(
            DriveSetting(str(each / "drive"), may_adopt=False) for each in directories if is_spread
        ),
        key_on_drives=is_spread,
        is_dual_stack=not bind and socket.has_dualstack_ipv6(),
        has_small_reserve=any(map(_is_on_small_volume, directories)),
        console_port=console_port,
        public_endpoint=public_endpoint,
        initial_buckets=_collect_buckets(arguments.buckets, variables, directories),
        gateway=GatewayConfig(
            bind=bind or _ALL_ADDRESSES,
            port=port,
            admin_port=arguments.admin_port,
            region=region or "us-east-1",
            any_region=not region,
            tls_cert=certificate,
            tls_key=key,
            domains=tuple(variables.get("MINIO_DOMAIN").replace(",", " ").split()),
            encrypt_at_rest=variables.is_on("MINIO_KMS_AUTO_ENCRYPTION"),
        ),
    )
    if variables.unread:
        _log.warning("these variables are ignored: %s", ", ".join(sorted(variables.unread)))
    if credentials is None:
        _log.warning(
            "MINIO_ROOT_USER and MINIO_ROOT_PASSWORD are not set, and there are no default keys "
            "such as minioadmin. Set both, or use the generated keys in %s",
            config.directory / "credentials.json",
        )
    return config, credentials


def create_drive_directories(config: ServeConfig) -> None:
    """Create the drive directories of a new store, as MinIO does. Raises ConfigError.

    An existing store gets none, because a missing directory may be a disk that is not mounted.
    """
    if _is_store(config.directory):
        return
    paths = [config.directory, *(Path(drive.path) for drive in config.drives)]
    for path in paths:
        existing = next(each for each in (path, *path.parents) if os.path.exists(each))
        if not os.access(existing, os.W_OK):
            raise ConfigError(
                f"{existing} is not writable by user {os.geteuid()}. Change its owner, or run as "
                "its owner (in a Compose file, `user: root` for a directory that Docker created)"
            )
    for path in paths[1:]:
        try:
            path.mkdir(parents=True, exist_ok=True)
        except OSError as error:
            raise ConfigError(f"{path} cannot be created: {error.strerror}") from None


def _is_on_small_volume(path: Path) -> bool:
    existing = next(each for each in (path, *path.parents) if os.path.exists(each))
    try:
        return shutil.disk_usage(existing).total < _SMALL_VOLUME_BYTES
    except OSError:  # the start of the store reports a directory that it cannot use
        return False


def _is_store(directory: Path) -> bool:
    return os.path.exists(directory / "ostraka.json")


def _distributed_mode_error(cause: str) -> ConfigError:
    return ConfigError(
        f"{cause} is for a distributed MinIO, but this command runs one machine. Give local "
        "directories, or build a cluster with `ostraka up`"
    )


def _read_credentials(variables: MinioVariables) -> Credentials | None:
    for names in _KEY_VARIABLES:
        user, password = (_read_key(variables, name) for name in names)
        if user and password:
            return validate_credentials(user, password, names)
        if user or password:
            raise ConfigError(f"{' and '.join(names)} must be set together")
    return None


def _read_key(variables: MinioVariables, name: str) -> str:
    if not (file := variables.get(f"{name}_FILE")):
        return variables.get(name)
    return read_named_secret(DOCKER_SECRETS_DIRECTORY / file, f"{name}_FILE")


def _find_directories(given: Sequence[str], variables: MinioVariables) -> list[Path]:
    bitnami, volumes = variables.get("MINIO_DATA_DIR"), variables.get("MINIO_VOLUMES")
    if not bitnami and os.path.isdir(BITNAMI_VOLUME):
        bitnami = BITNAMI_VOLUME
    words = given or ([bitnami] if bitnami else volumes.split())
    if not words or not all(words):
        raise ConfigError("the data directory is missing. Give it like this: ostraka server /data")
    if url := next((word for word in words if "://" in word), None):
        raise _distributed_mode_error(url)
    with convert_errors(ValueError, to=ConfigError):
        paths = [
            Path(os.path.abspath(p)) for word in words for p in expand_ranges(word, DRIVES_MAX)
        ]
    if len(set(paths)) < len(paths):
        raise ConfigError("a directory is given twice. Give each only once")
    for path in paths:
        if conflict := describe_minio_conflict(path):
            raise ConfigError(conflict)
    if (
        len(paths) == 1
        and not _is_store(paths[0])
        and os.path.exists(paths[0] / "drive" / IDENTITY_NAME)
    ):
        raise ConfigError(f"{paths[0]} is one of several directories of a store. Give all of them")
    return paths


def _parse_addresses(
    arguments: MinioArguments, variables: MinioVariables
) -> tuple[str, int, int | None]:
    """Return the host ("" for all), the S3 port, and the console's port if there is one."""
    address = variables.get("MINIO_ADDRESS", "MINIO_API_PORT_NUMBER")
    host, port = _parse_address("--address", arguments.address or address or ":9000")
    console = variables.get("MINIO_CONSOLE_ADDRESS", "MINIO_CONSOLE_PORT_NUMBER")
    # Bitnami's image runs without arguments, and has a console on port 9001.
    console = arguments.console_address or console or ("" if arguments.directories else ":9001")
    if not variables.is_on("MINIO_BROWSER", default=True) or not console:
        return host, port, None
    console_host, console_port = _parse_address("--console-address", console)
    if console_host not in ("", host, _ALL_ADDRESSES):
        raise ConfigError(
            f"--console-address names {console_host}, but all ports listen on the host of "
            f"--address, {host or _ALL_ADDRESSES}. Use the same host in both"
        )
    return host, port, console_port


def _parse_address(option: str, text: str) -> tuple[str, int]:
    if (address := _ADDRESS_PATTERN.fullmatch(text)) is None:
        raise ConfigError(f"{option} must be like :9000 or 127.0.0.1:9000, not {text!r}")
    return address[1] or address[2] or "", int(address[3])


def _find_certificate(
    directory: Path | None, variables: MinioVariables
) -> tuple[Path, Path] | tuple[None, None]:
    """Return the certificate and its key. As with MinIO, TLS is off if there is neither."""
    is_required = variables.get("MINIO_SCHEME") == "https"
    default = BITNAMI_CERTIFICATES if is_required else os.path.expanduser("~/.minio/certs")
    directory = directory or Path(default)
    files = directory / "public.crt", directory / "private.key"
    missing = [file for file in files if not os.path.isfile(file)]
    if len(missing) == len(files) and not is_required:
        return None, None
    if missing:
        raise ConfigError(f"{missing[0]} is missing. TLS needs public.crt and private.key")
    return files


def _collect_buckets(
    given: Sequence[str], variables: MinioVariables, directories: Sequence[Path]
) -> tuple[InitialBucket, ...]:
    listed = variables.get("MINIO_DEFAULT_BUCKETS").replace(";", ",").replace(":private", ":none")
    buckets = (
        *(InitialBucket(name) for each in directories for name in _find_bucket_directories(each)),
        *parse_initial_buckets([listed], "MINIO_DEFAULT_BUCKETS"),
        *parse_initial_buckets(given),
    )
    return tuple({bucket.name: bucket for bucket in buckets}.values())


def _find_bucket_directories(directory: Path) -> Iterator[str]:
    """Yield the subdirectories that MinIO would show as buckets, as after `mkdir /data/NAME`."""
    for name in _list_directory(directory):
        path = directory / name
        if (
            is_bucket_name(name)
            and not _STORE_DIRECTORY_PATTERN.fullmatch(name)
            and os.path.isdir(path)
        ):
            content = _list_directory(path)
            if IDENTITY_NAME in content:
                continue
            if any(not entry.startswith(".") for entry in content):
                _log.warning("the files in %s are not served. Upload them to bucket %s", path, name)
            yield name


def _list_directory(path: Path) -> list[str]:
    try:
        return sorted(os.listdir(path))
    except OSError:  # the start of the store reports a directory that it cannot use
        return []
