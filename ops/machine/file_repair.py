"""Detects and repairs damage to the small files of a machine's directory, at each start and while it runs.

Every file can be verified without its copy: JSON files have a checksum, certificates a signature, private keys must
match their certificates, and state.json holds a hash of the cluster key. So an intact file always wins, and the copy
in spare.json is used only for a file that fails verification. etcd's own files are checked elsewhere.
"""

import contextlib
import hashlib
import json
import os
import re
from collections.abc import Callable
from pathlib import Path
from typing import Final

import msgspec

from ops.config.errors import ConfigError
from ops.machine import certificates
from ops.machine.agent import renew_certificate
from ops.machine.checked_json import decode_checksummed_json, encode_checksummed_json
from ops.machine.directory import (
    EtcdBootstrap,
    EtcdEndpointsBackup,
    MachineDirectory,
    MachineSettings,
    MachineState,
    decode_settings,
)
from ops.machine.tls_files import consistent_tls_files
from ops.store.directory import write_durably
from placement.key_chain import decode_keys
from placement.rpc.handshake import parse_address
from placement.runtime.clock import SystemClock
from placement.runtime.paths import path_exists
from storage_node.formats.checked_fields import has_checksum

CHECK_INTERVAL_SECONDS: Final = 1.0
_ENDPOINT_URL_PATTERN: Final = re.compile(rb"https://[\w.:\[\]%-]+:\d{1,5}")
_COPY_FROM_PEER_ADVICE: Final = (
    "Copy it from another machine of the cluster, where it is the same, or restore it from a backup"
)

Report = Callable[[str], None]
Verify = Callable[[bytes], object]
"""A function that raises ValueError for damaged content. For JSON it returns the value."""


class _BackupCopies(msgspec.Struct, frozen=True):
    files: dict[str, bytes]
    """The backup copies of the files, by path relative to the machine's directory."""


class _RootKeys(msgspec.Struct, frozen=True):
    access_key: str
    secret_key: str


def repair_files(directory: MachineDirectory, report: Report) -> None:
    """Restore a machine directory's damaged or missing files, and update their backup copies.

    Does nothing if no machine is set up there. Raises ConfigError for damage that cannot be
    repaired, and OSError.
    """
    if directory.has_left() or not (
        path_exists(directory.settings_file) or path_exists(directory.spare)
    ):
        return
    try:
        with consistent_tls_files(directory):
            _FileRepairPass(directory, report).run()
    finally:
        _chown_root_files(directory)


class FileRepairMonitor:
    """Runs `repair_files` whenever one of the files has changed."""

    def __init__(self, directory: MachineDirectory, report: Report) -> None:
        self._directory = directory
        self._report = report
        self._clock = SystemClock()
        self._check_at = 0.0
        self._verified: list[bytes | None] = []
        self._problem = ""

    def check(self, *, now: bool = False) -> None:
        """Repair the files if `now` is set or a check is due. A lasting problem is reported
        once.
        """
        if not now and self._clock.monotonic() < self._check_at:
            return
        self._check_at = self._clock.monotonic() + CHECK_INTERVAL_SECONDS
        try:
            contents = [_try_read_file(path) for path in _watched_files(self._directory)]
            if contents != self._verified:
                repair_files(self._directory, self._report)
                self._verified, self._problem = contents, ""
        except (ConfigError, OSError) as error:
            self._verified = []
            if str(error) != self._problem:
                self._problem = str(error)
                self._report(self._problem)


class _FileRepairPass:
    """Verifies and repairs each file once, in the order in which they depend on each other."""

    def __init__(self, directory: MachineDirectory, report: Report) -> None:
        self._directory = directory
        self._report = report
        self._spares: dict[str, bytes] = {}
        with contextlib.suppress(ValueError):  # a damaged spare.json is rewritten below
            self._spares = decode_checksummed_json(
                _try_read_file(directory.spare) or b"", _BackupCopies
            ).files
        self._intact: dict[str, bytes] = {}

    def run(self) -> None:
        directory = self._directory
        rejoin = (
            f"Restore it from a backup. Otherwise move {directory.path} away and run `ostraka up --join TOKEN` with this"
            " machine's drives, or `ostraka up --restore FILE` if it is the only machine"
        )
        settings = decode_settings(
            self._require_intact_file(directory.settings_file, decode_settings, rejoin)
        )
        state = self._repair_state(settings)
        self._require_intact_file(
            directory.cluster_key,
            lambda key: _verify_cluster_key(key, state),
            f"{_COPY_FROM_PEER_ADVICE} with `ostraka admin backup restore FILE {directory.path}`",
        )
        ca_certificate = self._require_intact_file(
            directory.ca_certificate,
            certificates.verify_bundle,
            _COPY_FROM_PEER_ADVICE,
        )
        self._require_intact_file(
            directory.ca_key,
            lambda key: certificates.verify_key(key, ca_certificate),
            _COPY_FROM_PEER_ADVICE,
        )
        self._repair_certificate(settings, ca_certificate)
        self._repair_endpoints(settings, state)
        self._repair_credentials()
        if settings.database is not None and settings.database.ca:
            self._write_if_changed(directory.database_ca, settings.database.ca.encode())
        self._write_if_changed(
            directory.spare, encode_checksummed_json(_BackupCopies(self._intact))
        )

    def _read_or_restore_file(self, path: Path, verify: Verify) -> bytes | None:
        """Return a file's content, restoring it if it is damaged, or None if no copy is intact."""
        name = str(path.relative_to(self._directory.path))
        content = _try_read_file(path)
        if not _passes_verification(verify, content):
            content = self._spares.get(name)
            if content is None or not _passes_verification(verify, content):
                return None
            self._report(f"{_describe_file(path)}: restoring it from {self._directory.spare.name}")
            path.parent.mkdir(mode=0o700, exist_ok=True)
            write_durably(path, content)
        assert content is not None
        if path.suffix == ".json" and not has_checksum(json.loads(content)):
            content = encode_checksummed_json(
                verify(content)
            )  # written by an earlier release, or by hand
            self._write_if_changed(path, content)
        self._intact[name] = content
        return content

    def _require_intact_file(self, path: Path, verify: Verify, remedy: str) -> bytes:
        content = self._read_or_restore_file(path, verify)
        if content is None:
            raise ConfigError(
                f"{_describe_file(path)}, and {self._directory.spare.name} has no intact copy. {remedy}"
            )
        return content

    def _repair_state(self, settings: MachineSettings) -> MachineState:
        directory = self._directory
        if (
            self._read_or_restore_file(
                directory.state_file, lambda data: decode_checksummed_json(data, MachineState)
            )
            is None
        ):
            self._report(
                f"{_describe_file(directory.state_file)}: reading it from the cluster again"
            )
            members = f"{settings.name}={settings.etcd_url('etcd peers')}"
            member = EtcdBootstrap(state="existing", members=members, has_run=True)
            directory.write_state(MachineState(etcd=member if directory.has_etcd_data() else None))
        return directory.state()

    def _repair_certificate(self, settings: MachineSettings, ca_certificate: bytes) -> None:
        directory = self._directory
        certificate, key = (
            _try_read_file(directory.certificate) or b"",
            _try_read_file(directory.key) or b"",
        )
        try:
            certificates.verify_issuer(certificate, ca_certificate)
            certificates.verify_key(key, certificate)
        except ValueError:
            self._report(
                f"{directory.certificate} or {directory.key.name} is damaged or missing: issuing a new certificate"
            )
            write_durably(directory.key, certificates.new_key())
            directory.certificate.unlink(missing_ok=True)
            renew_certificate(directory, settings, SystemClock().now_ns())

    def _repair_endpoints(self, settings: MachineSettings, state: MachineState) -> None:
        directory = self._directory
        lines = (_try_read_file(directory.endpoints) or b"").split()
        is_list = bool(lines) and all(map(_ENDPOINT_URL_PATTERN.fullmatch, lines))
        listed = [line.decode() for line in lines] if is_list else []
        try:
            copy = decode_checksummed_json(
                _try_read_file(directory.endpoints_copy) or b"", EtcdEndpointsBackup
            )
        except ValueError:
            copy = EtcdEndpointsBackup(urls=listed or _all_endpoints(settings, state))
            self._write_if_changed(directory.endpoints_copy, encode_checksummed_json(copy))
        if not listed or listed not in (copy.urls, copy.previous):
            self._report(f"{_describe_file(directory.endpoints)}: writing it again")
            directory.write_endpoints(copy.urls)

    def _repair_credentials(self) -> None:
        """Restore credentials.json if it is damaged. The operator may delete the file."""
        path = self._directory.credentials
        if (
            path_exists(path)
            and self._read_or_restore_file(
                path, lambda data: decode_checksummed_json(data, _RootKeys)
            )
            is None
        ):
            self._report(f"{path} is damaged. `ostraka root-keys` prints root's keys")

    def _write_if_changed(self, path: Path, content: bytes) -> None:
        if _try_read_file(path) != content:
            try:
                write_durably(path, content)
            except OSError as error:  # a full disk must not keep the machine from starting
                self._report(f"cannot write {path}: {error.strerror}")


def _verify_cluster_key(key: bytes, state: MachineState) -> None:
    if state.key_hash not in ("", hashlib.sha256(decode_keys(key)[0]).hexdigest()):
        raise ValueError("not the cluster's key")


def _all_endpoints(settings: MachineSettings, state: MachineState) -> list[str]:
    others = [
        msgspec.structs.replace(settings, address=host, cluster_port=port)
        for host, port in map(parse_address, state.others.values())
    ]
    return [machine.etcd_url() for machine in (settings, *others)]


def _passes_verification(verify: Verify, content: bytes | None) -> bool:
    if content is None:
        return False
    try:
        verify(content)
    except ValueError:
        return False
    return True


def _describe_file(path: Path) -> str:
    return f"{path} is {'damaged' if path_exists(path) else 'missing'}"


def _try_read_file(path: Path) -> bytes | None:
    """Return a file's content, or None if it is missing or unreadable. Raises PermissionError."""
    try:
        return path.read_bytes()
    except PermissionError:
        raise
    except OSError:
        return None


def _watched_files(directory: MachineDirectory) -> list[Path]:
    files = [directory.settings_file, directory.state_file, directory.spare, directory.cluster_key]
    files += [directory.ca_certificate, directory.ca_key, directory.certificate, directory.key]
    files.append(directory.database_ca)
    return [*files, directory.endpoints, directory.endpoints_copy, directory.credentials]


def _chown_root_files(directory: MachineDirectory) -> None:
    """Give the files that root has rewritten back to the service's user."""
    if os.geteuid() != 0:
        return
    owner = directory.path.stat()
    for path in (directory.ca_certificate.parent, *_watched_files(directory)):
        with contextlib.suppress(FileNotFoundError):
            if owner.st_uid and not path.lstat().st_uid:
                os.lchown(path, owner.st_uid, owner.st_gid)
