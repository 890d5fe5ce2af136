"""The checks of `ostraka admin doctor`. Each finding names a runbook. No I/O."""

import shlex
from collections.abc import Iterator, Mapping
from typing import Final

import msgspec

from ops.admin.status import DriveStatus, StatusResponse
from ops.health.problems import KINDS, Code
from ops.health.result import Health, Severity
from ops.health.system_rules import CLOCK_SKEW_SECONDS_MAX
from placement.metastore.etcd.versions import RECOMMENDED_VERSIONS, worst_known_bug

CLOCK_SECONDS_MAX: Final = 1.0
"""S3 tolerates 15 minutes of clock skew, but leases and ages are affected much earlier."""
FREE_SHARE_MIN: Final = 0.1
DRIVE_FLUSH_SECONDS_MAX: Final = 0.1
COMMIT_SECONDS_MAX: Final = 0.05
ROUND_TRIP_SECONDS_MAX: Final = 0.01
CERTIFICATE_DAYS_MIN: Final = 21.0
DESCRIPTORS_MIN: Final = 4096
_ENOUGH: Final = 20
"""The minimum number of flushes or commits for a meaningful mean duration."""
_NETWORK_FILESYSTEMS: Final = frozenset({"nfs", "nfs4", "cifs", "smb3", "9p", "fuse.sshfs", "ceph"})
_VOLATILE_FILESYSTEMS: Final = frozenset({"tmpfs", "ramfs"})


class Finding(msgspec.Struct, frozen=True):
    """A problem that doctor found. `runbook` is a runbook's name, or a page of ops/docs."""

    check: str
    sentence: str
    runbook: str


class DoctorReport(msgspec.Struct, frozen=True):
    """The doctor's findings, and the Unix time of the machine that made them."""

    findings: list[Finding]
    now_seconds: float


class Disk(msgspec.Struct, frozen=True, kw_only=True):
    """The filesystem under a directory that the store writes to."""

    path: str
    device: int
    filesystem: str
    free_share: float


class Facts(msgspec.Struct, frozen=True, kw_only=True):
    """The measurements that doctor checks. `clocks` holds the seconds that each node is ahead."""

    status: StatusResponse
    clock_is_kept: bool = True
    """Whether NTP or a similar service synchronizes the clock of the admin port's machine."""
    clocks: Mapping[str, float] = {}
    etcd_version: str = ""
    drive_flush_seconds: Mapping[str, tuple[float, float]] = {}
    """The number of flushes of each drive, and their total duration."""
    commits: int = 0
    commit_seconds: float = 0.0
    round_trips: Mapping[str, float | None] = {}
    """The round-trip time to each node in seconds, or None if the node does not respond."""
    certificates: Mapping[str, float] = {}
    """The days until each certificate file expires."""
    regions: Mapping[str, str] = {}
    """The S3 region that each machine's gateway serves."""
    disks: tuple[Disk, ...] = ()
    descriptors_max: int = 1 << 20
    is_open_without_tls: bool = False
    """Whether clients on other machines are served without TLS."""


CHECKS: Final = (
    "requests", "drives", "clocks", "etcd", "space", "flush times", "network", "certificates", "versions", "settings",
)  # fmt: skip


def findings_of(facts: Facts) -> list[Finding]:
    """Return the store's health problems, then the results of the checks that only doctor makes."""
    checks = {
        "clocks": _clocks,
        "etcd": _etcd,
        "space": _space,
        "flush times": _flushes,
        "network": _network,
        "certificates": _certificates,
        "settings": _settings,
    }
    return health_findings(facts.status.known_health()) + [
        Finding(name, sentence, runbook)
        for name, check in checks.items()
        for sentence, runbook in check(facts)
    ]


def health_findings(health: Health) -> list[Finding]:
    """Return a finding for each problem, except routine background work."""
    return [
        Finding(
            KINDS[problem.code].check,
            f"{problem.message} {shlex.join(problem.command)}".rstrip(),
            problem.runbook,
        )
        for problem in health.problems
        if problem.severity is not Severity.INFO
        or problem.code in (Code.NO_PARITY, Code.SHARDS_DAMAGED)
    ]


Found = Iterator[tuple[str, str]]


def _clocks(facts: Facts) -> Found:
    if not facts.clock_is_kept:
        yield (
            "this machine's clock is not synchronized: start chrony or systemd-timesyncd",
            "sizing.md",
        )
    for name, ahead in facts.clocks.items():
        if CLOCK_SECONDS_MAX < abs(ahead) <= CLOCK_SKEW_SECONDS_MAX:  # more is a health problem
            way = "ahead" if ahead > 0 else "behind"
            yield (
                f"the clock of {name} is {abs(ahead):.1f} s {way}: start chrony there",
                "sizing.md",
            )


def _etcd(facts: Facts) -> Found:
    if words := worst_known_bug(facts.etcd_version):
        yield f"etcd {facts.etcd_version} {words}: {RECOMMENDED_VERSIONS} is needed", "upgrade.md"


def _space(facts: Facts) -> Found:
    for drive in facts.status.drives:
        if _share(drive) < FREE_SHARE_MIN and drive.state == "up":
            yield f"drive {drive.path} has {_share(drive):.0%} free", "OstrakaCapacityLow"
    for disk in facts.disks:
        if disk.free_share < FREE_SHARE_MIN and not _is_drive(disk, facts):
            yield f"the disk of {disk.path} has {disk.free_share:.0%} free", "OstrakaMetadataFull"


def _flushes(facts: Facts) -> Found:
    for drive, (count, seconds) in facts.drive_flush_seconds.items():
        if count >= _ENOUGH and seconds / count > DRIVE_FLUSH_SECONDS_MAX:
            yield (
                f"a flush of drive {drive} takes {1000 * seconds / count:.0f} ms",
                "OstrakaDriveErrors",
            )
    if facts.commits >= _ENOUGH and facts.commit_seconds / facts.commits > COMMIT_SECONDS_MAX:
        mean = 1000 * facts.commit_seconds / facts.commits
        book = "OstrakaEtcdSlow" if facts.etcd_version else "sizing.md"
        yield f"a commit of metadata takes {mean:.0f} ms: it needs a faster disk", book


def _network(facts: Facts) -> Found:
    for name, seconds in facts.round_trips.items():
        if seconds is None:
            yield f"node {name} does not respond", "OstrakaNodeDead"
        elif seconds > ROUND_TRIP_SECONDS_MAX:
            yield f"node {name} takes {1000 * seconds:.0f} ms to respond", "OstrakaReadsSlow"


def _certificates(facts: Facts) -> Found:
    for name, days in facts.certificates.items():
        if days < 0:
            yield f"the certificate {name} has expired or cannot be read", "one-machine.md"
        elif days < CERTIFICATE_DAYS_MIN:
            yield f"the certificate {name} expires in {days:.0f} days", "one-machine.md"


def _settings(facts: Facts) -> Found:
    drives = [disk for disk in facts.disks if _is_drive(disk, facts)]
    if len(drives) > 1 and len({disk.device for disk in drives}) < len(drives):
        yield (
            "several drives are on one disk, so they fail together",
            "one-machine.md",
        )
    for disk in facts.disks:
        if disk.filesystem in _VOLATILE_FILESYSTEMS:
            yield f"{disk.path} is in memory: a restart loses it", "one-machine.md"
        elif disk.filesystem in _NETWORK_FILESYSTEMS:
            yield (
                f"{disk.path} is on {disk.filesystem}, which does not guarantee durable writes",
                "one-machine.md",
            )
    if facts.descriptors_max < DESCRIPTORS_MIN:
        yield (
            f"a process may open only {facts.descriptors_max} files: raise LimitNOFILE=",
            "one-machine.md",
        )
    if len(set(facts.regions.values())) > 1:
        told = ", ".join(f"{name} {region}" for name, region in sorted(facts.regions.items()))
        yield (
            f"the machines serve different regions; give all of them the same --region: {told}",
            "three-machines.md",
        )
    if facts.is_open_without_tls:
        yield (
            "other machines are served without TLS: use --tls-cert, or a proxy",
            "behind-a-proxy.md",
        )


def _share(drive: DriveStatus) -> float:
    return drive.free_bytes / drive.capacity_bytes if drive.capacity_bytes else 1.0


def _is_drive(disk: Disk, facts: Facts) -> bool:
    return disk.path in {drive.path for drive in facts.status.drives}


def book_path(runbook: str) -> str:
    """Return the path of a runbook or documentation page in the repository."""
    return f"ops/docs/{runbook}" if runbook.endswith(".md") else f"ops/runbooks/{runbook}.md"
