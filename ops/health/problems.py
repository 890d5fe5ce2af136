"""The catalog of problems: for each code, its severity, its effect on requests and its runbook."""

from collections.abc import Sequence
from enum import Flag, StrEnum, auto
from typing import Final, NamedTuple

from ops.health.drives import Drive
from ops.health.result import Problem, Severity


class Code(StrEnum):
    """Stable problem codes, listed in display order for problems of equal severity."""

    STORAGE_PROCESS_DOWN = auto()
    ETCD_NO_QUORUM = auto()
    ETCD_UNREACHABLE = auto()
    ETCD_CORRUPT = auto()
    POSTGRES_FOREIGN_WRITER = auto()
    NO_METADATA_WRITER = auto()
    POSTGRES_NO_STANDBY = auto()
    POSTGRES_UNAVAILABLE = auto()
    POSTGRES_UNREACHABLE = auto()
    MEMBERSHIP_UNAVAILABLE = auto()
    MEMBERSHIP_FULL = auto()
    ETCD_FULL = auto()
    METADATA_DISK_FULL = auto()
    TOO_MANY_DRIVES_OFFLINE = auto()
    OBJECTS_UNREADABLE = auto()
    READS_FAILED = auto()
    RECORDS_DAMAGED = auto()
    OUT_OF_SPACE = auto()
    TOO_FEW_WRITABLE_DRIVES = auto()
    DRIVE_CLASS_FULL = auto()
    DRIVE_CLASS_UNWRITABLE = auto()
    NO_GATEWAY = auto()
    NO_WORKER = auto()
    CANARY_WRITE_FAILED = auto()
    CANARY_READ_FAILED = auto()
    CANARY_DELETE_FAILED = auto()
    RESTART_BLOCKED = auto()
    KEY_FILE_LOST = auto()
    NODE_NAME_CONFLICT = auto()
    NODE_OFFLINE = auto()
    NODE_UNREACHABLE = auto()
    DRIVE_OFFLINE = auto()
    DRIVE_NOT_FOUND = auto()
    DRIVE_DIRECTORY_LOST = auto()
    DRIVE_EMPTY = auto()
    DRIVE_UNMOUNTED = auto()
    DRIVES_OPTIONAL = auto()
    DRIVE_NEEDED = auto()
    DRIVES_REPLACEABLE = auto()
    MACHINE_NEEDED = auto()
    NO_REDUNDANCY_LEFT = auto()
    ETCD_MEMBER_DOWN = auto()
    ETCD_VOTERS_MISSING = auto()
    ZONES_COST_MACHINE = auto()
    DRIVES_SHARE_MACHINE = auto()
    ETCD_MEMBERS_SHARE_MACHINE = auto()
    DRAIN_BLOCKED = auto()
    POSTGRES_ONLY_ARCHIVER = auto()
    POSTGRES_LAST_STANDBY = auto()
    METADATA_WRITER_FAILS = auto()
    SWEEP_HALTED = auto()
    DELETION_HELD = auto()
    METADATA_BEHIND = auto()
    DRIVES_FULL = auto()
    DRIVE_CLASS_TOO_SMALL = auto()
    SMALL_OBJECTS_NOT_ON_SSD = auto()
    LARGE_OBJECTS_NOT_ON_HDD = auto()
    NODE_SLOW = auto()
    DRIVE_SLOW = auto()
    METADATA_DISK_ALMOST_FULL = auto()
    METADATA_SPACE_LOW = auto()
    METADATA_MOVE_ADVISED = auto()
    METADATA_MOVE_BLOCKED = auto()
    METADATA_OPTION_MISSING = auto()
    HISTORY_FILLS_DRIVES = auto()
    HISTORY_FILLS_METADATA = auto()
    HISTORY_AT_LIMIT = auto()
    HISTORY_LIMIT_AHEAD = auto()
    HISTORY_NEAR_LIMIT = auto()
    HISTORY_NOT_NUMBERED = auto()
    HISTORY_NOT_EXPIRING = auto()
    ORPHANS_DELETED_EARLY = auto()
    CLOCK_WRONG = auto()
    CLOCK_SKEW = auto()
    CLOCK_JUMPED_AHEAD = auto()
    CLOCK_JUMPED_BACK = auto()
    CLOCK_UNCONFIRMED = auto()
    CLOCK_RETURNED = auto()
    HISTORY_IN_FUTURE = auto()
    SITE_HANDING_OVER = auto()
    SITES_DISCONNECTED = auto()
    STANDBY_COPY_FAILS = auto()
    STANDBY_BEHIND = auto()
    STANDBY_UNKNOWN = auto()
    STANDBY_NOT_JOINED = auto()
    STANDBY_UNCHECKED = auto()
    STANDBY_DIFFERED = auto()
    SITE_WRITES_KEPT = auto()
    STANDBY_NO_HISTORY = auto()
    SITE_IS_STANDBY = auto()
    STANDBY_COMPLETE = auto()
    OFFSITE_BLOCKED = auto()
    OFFSITE_COPY_FAILS = auto()
    OFFSITE_BEHIND = auto()
    OFFSITE_UNKNOWN = auto()
    OFFSITE_DIFFERED = auto()
    OFFSITE_RESTORING = auto()
    OFFSITE_RESTORE_FAILED = auto()
    OFFSITE_NOT_RESUMED = auto()
    OFFSITE_COMPLETE = auto()
    ROTATION_UNFINISHED = auto()
    CERTIFICATE_EXPIRED = auto()
    CERTIFICATE_RELOAD_FAILED = auto()
    CERTIFICATE_EXPIRING = auto()
    BUNDLED_CA_EXPIRED = auto()
    REPLICATION_NOT_BEGUN = auto()
    REPLICATION_STUCK = auto()
    REPLICATION_UNREACHABLE = auto()
    REPLICATION_BEHIND = auto()
    REPLICATION_REFUSED = auto()
    REPLICATION_INCOMPLETE = auto()
    REPLICATION_SKIPS_ENCRYPTED = auto()
    REPLICATION_UNVERSIONED = auto()
    REPLICATION_UNENCRYPTED = auto()
    REPLICATION_DROPS_CHANGES = auto()
    REPLICATION_COPYING = auto()
    LDAP_UNAVAILABLE = auto()
    LDAP_USERS_UNVERIFIED = auto()
    LDAP_REMOVALS_HELD = auto()
    NO_KEEPER = auto()
    JOB_STALLED = auto()
    REDUNDANCY_REDUCED = auto()
    MIXED_VERSIONS = auto()
    DRIVES_RECOVERING = auto()
    DRIVES_DRAINING = auto()
    SHARDS_MOVING = auto()
    GATEWAYS_CONNECTING = auto()
    NOT_SCANNED_YET = auto()
    REPAIRING = auto()
    RESTART_MUST_WAIT = auto()
    DRIVES_REMOVABLE = auto()
    WEAKER_OBJECTS = auto()
    SINGLE_MACHINE = auto()
    SERVICE_ON_ONE_MACHINE = auto()
    SCHEME_NEEDS_MORE_MACHINES = auto()
    DRIVE_CLASS_CONCENTRATED = auto()
    SHARDS_DAMAGED = auto()
    ORPHANS_SET_ASIDE = auto()
    NO_RECORD_CHECKSUMS = auto()
    UPGRADE_UNFINISHED = auto()
    METADATA_MOVING = auto()
    POSTGRES_NOT_IN_USE = auto()
    POSTGRES_SINGLE_SERVER = auto()
    NO_PARITY = auto()
    OLD_GATEWAY = auto()


class Effect(Flag):
    """The effect of a problem on clients. The combined effects determine the store's state."""

    NONE = 0
    DEGRADED = auto()
    WRITES_FAIL = auto()
    READS_FAIL = auto()
    ALL_FAIL = READS_FAIL | WRITES_FAIL


class ProblemKind(NamedTuple):
    """The severity, effect and runbook of a problem code.

    `check` is the heading under which `ostraka admin doctor` lists the problem.
    """

    severity: Severity
    effect: Effect
    check: str
    runbook: str


_CRITICAL, _WARNING, _INFO = Severity.CRITICAL, Severity.WARNING, Severity.INFO
_NONE, _DEGRADED, _ALL = Effect.NONE, Effect.DEGRADED, Effect.ALL_FAIL
_READS, _WRITES = Effect.READS_FAIL, Effect.WRITES_FAIL
_POSTGRES_CHECK = "postgresql"
_POSTGRES_OUTAGE = ProblemKind(_CRITICAL, _ALL, _POSTGRES_CHECK, "OstrakaPostgresUnavailable")
_MEMBERSHIP_OUTAGE = ProblemKind(_CRITICAL, _DEGRADED, "etcd", "OstrakaMembershipUnavailable")
_POSTGRES_RISK = ProblemKind(_WARNING, _NONE, _POSTGRES_CHECK, "OstrakaPostgresAtRisk")
_POSTGRES_NOTE = ProblemKind(_INFO, _NONE, _POSTGRES_CHECK, "postgresql.md")
_CLASS_OUTAGE = ProblemKind(_CRITICAL, _DEGRADED, "drives", "OstrakaDriveClassUnavailable")
_CLASS_SHORTAGE = ProblemKind(_WARNING, _NONE, "drives", "OstrakaDriveClassDegraded")
_CLOCK_JUMP = ProblemKind(_WARNING, _NONE, "clocks", "OstrakaClockJumped")
_LAYOUT_FAULT = ProblemKind(_WARNING, _DEGRADED, "drives", "maintenance.md")
_LAYOUT_NOTE = ProblemKind(_INFO, _NONE, "drives", "maintenance.md")
_STANDBY_LAG = ProblemKind(_WARNING, _NONE, "settings", "OstrakaStandbyBehind")
_SITES_DIFFER = ProblemKind(_WARNING, _NONE, "settings", "OstrakaSitesDiffer")
_OFFSITE_FAULT = ProblemKind(_WARNING, _NONE, "settings", "OstrakaOffsiteCopyIncomplete")
_SITE_NOTE = ProblemKind(_INFO, _NONE, "settings", "second-site.md")
_EXPIRY = ProblemKind(_WARNING, _NONE, "certificates", "OstrakaCertificateExpires")
_REPLICATION_STUCK = ProblemKind(_WARNING, _NONE, "replication", "OstrakaReplicationStuck")
_REPLICATION_GAP = _REPLICATION_STUCK._replace(runbook="OstrakaReplicationIncomplete")
_LDAP_FAULT = ProblemKind(_WARNING, _NONE, "settings", "OstrakaLdapSyncFails")

KINDS: Final[dict[str, ProblemKind]] = {
    Code.STORAGE_PROCESS_DOWN: ProblemKind(_CRITICAL, _ALL, "drives", "OstrakaMetadataUnavailable"),
    Code.ETCD_NO_QUORUM: ProblemKind(_CRITICAL, _ALL, "etcd", "OstrakaMetadataUnavailable"),
    Code.ETCD_UNREACHABLE: ProblemKind(_CRITICAL, _ALL, "etcd", "OstrakaMetadataUnavailable"),
    Code.ETCD_CORRUPT: ProblemKind(_CRITICAL, _ALL, "etcd", "OstrakaMetadataUnavailable"),
    Code.POSTGRES_FOREIGN_WRITER: ProblemKind(_CRITICAL, _DEGRADED, _POSTGRES_CHECK, "rebuild.md"),
    Code.NO_METADATA_WRITER: _POSTGRES_OUTAGE,
    Code.POSTGRES_NO_STANDBY: _POSTGRES_OUTAGE,
    Code.POSTGRES_UNAVAILABLE: _POSTGRES_OUTAGE,
    Code.POSTGRES_UNREACHABLE: _POSTGRES_OUTAGE,
    Code.MEMBERSHIP_UNAVAILABLE: _MEMBERSHIP_OUTAGE,
    Code.MEMBERSHIP_FULL: _MEMBERSHIP_OUTAGE,
    Code.ETCD_FULL: ProblemKind(_CRITICAL, _WRITES, "etcd", "OstrakaMetadataFull"),
    Code.METADATA_DISK_FULL: ProblemKind(_CRITICAL, _WRITES, "space", "OstrakaMetadataFull"),
    Code.TOO_MANY_DRIVES_OFFLINE: ProblemKind(_CRITICAL, _READS, "drives", "OstrakaDataUnreadable"),
    Code.OBJECTS_UNREADABLE: ProblemKind(_CRITICAL, _READS, "drives", "OstrakaDataUnreadable"),
    Code.READS_FAILED: ProblemKind(_WARNING, _READS, "requests", "OstrakaReadsFail"),
    Code.RECORDS_DAMAGED: ProblemKind(_WARNING, _READS, "drives", "OstrakaRecordsDamaged"),
    Code.OUT_OF_SPACE: ProblemKind(_CRITICAL, _WRITES, "space", "OstrakaNoWriteQuorum"),
    Code.TOO_FEW_WRITABLE_DRIVES: ProblemKind(_CRITICAL, _WRITES, "drives", "OstrakaNoWriteQuorum"),
    Code.DRIVE_CLASS_FULL: _CLASS_OUTAGE._replace(check="space"),
    Code.DRIVE_CLASS_UNWRITABLE: _CLASS_OUTAGE,
    Code.DRIVE_CLASS_TOO_SMALL: _CLASS_SHORTAGE,
    Code.SMALL_OBJECTS_NOT_ON_SSD: _CLASS_SHORTAGE,
    Code.LARGE_OBJECTS_NOT_ON_HDD: _CLASS_SHORTAGE,
    Code.DRIVE_CLASS_CONCENTRATED: ProblemKind(_WARNING, _NONE, "drives", "drive-classes.md"),
    Code.NO_GATEWAY: ProblemKind(_CRITICAL, _ALL, "requests", "OstrakaNoWriteQuorum"),
    Code.NO_WORKER: ProblemKind(_CRITICAL, _ALL, "requests", "failures.md"),
    Code.CANARY_WRITE_FAILED: ProblemKind(_CRITICAL, _WRITES, "requests", "OstrakaCanaryFails"),
    Code.CANARY_READ_FAILED: ProblemKind(_CRITICAL, _READS, "requests", "OstrakaCanaryFails"),
    Code.CANARY_DELETE_FAILED: ProblemKind(_WARNING, _DEGRADED, "requests", "OstrakaCanaryFails"),
    Code.RESTART_BLOCKED: ProblemKind(_CRITICAL, _DEGRADED, "drives", "OstrakaToleranceGone"),
    Code.KEY_FILE_LOST: ProblemKind(_CRITICAL, _DEGRADED, "settings", "rebuild.md"),
    Code.NODE_NAME_CONFLICT: ProblemKind(_WARNING, _DEGRADED, "settings", "failures.md"),
    Code.NODE_OFFLINE: ProblemKind(_WARNING, _DEGRADED, "drives", "OstrakaNodeDead"),
    Code.NODE_UNREACHABLE: ProblemKind(_WARNING, _DEGRADED, "network", "OstrakaNodeDead"),
    Code.DRIVE_OFFLINE: ProblemKind(_WARNING, _DEGRADED, "drives", "OstrakaDriveDead"),
    Code.DRIVE_NOT_FOUND: ProblemKind(_WARNING, _DEGRADED, "drives", "OstrakaDriveDead"),
    Code.DRIVE_DIRECTORY_LOST: ProblemKind(_WARNING, _DEGRADED, "drives", "OstrakaDriveDead"),
    Code.DRIVE_EMPTY: ProblemKind(_WARNING, _DEGRADED, "drives", "OstrakaDriveDead"),
    Code.DRIVE_UNMOUNTED: ProblemKind(_WARNING, _DEGRADED, "drives", "OstrakaDriveDead"),
    Code.DRIVES_OPTIONAL: ProblemKind(_INFO, _NONE, "drives", "OstrakaDriveDead"),
    Code.DRIVE_NEEDED: ProblemKind(_INFO, _NONE, "drives", "OstrakaDriveDead"),
    Code.DRIVES_REPLACEABLE: ProblemKind(_INFO, _NONE, "drives", "OstrakaNodeDead"),
    Code.MACHINE_NEEDED: ProblemKind(_INFO, _NONE, "drives", "OstrakaNodeDead"),
    Code.NO_REDUNDANCY_LEFT: ProblemKind(_CRITICAL, _DEGRADED, "drives", "OstrakaToleranceGone"),
    Code.ETCD_MEMBER_DOWN: ProblemKind(_WARNING, _DEGRADED, "etcd", "OstrakaEtcdMemberDown"),
    Code.ETCD_VOTERS_MISSING: ProblemKind(_WARNING, _DEGRADED, "etcd", "etcd.md"),
    Code.ZONES_COST_MACHINE: _LAYOUT_FAULT,
    Code.DRIVES_SHARE_MACHINE: _LAYOUT_FAULT,
    Code.ETCD_MEMBERS_SHARE_MACHINE: _LAYOUT_FAULT._replace(check="etcd"),
    Code.SINGLE_MACHINE: _LAYOUT_NOTE,
    Code.SERVICE_ON_ONE_MACHINE: _LAYOUT_NOTE,
    Code.SCHEME_NEEDS_MORE_MACHINES: _LAYOUT_NOTE,
    Code.RESTART_MUST_WAIT: _LAYOUT_NOTE._replace(effect=_DEGRADED),
    Code.DRAIN_BLOCKED: ProblemKind(_WARNING, _DEGRADED, "drives", "drives.md"),
    Code.POSTGRES_ONLY_ARCHIVER: _POSTGRES_RISK,
    Code.POSTGRES_LAST_STANDBY: _POSTGRES_RISK,
    Code.METADATA_WRITER_FAILS: _POSTGRES_RISK._replace(effect=_DEGRADED),
    Code.SWEEP_HALTED: ProblemKind(_CRITICAL, _DEGRADED, "drives", "OstrakaSweepHalted"),
    Code.DELETION_HELD: ProblemKind(_WARNING, _DEGRADED, "drives", "OstrakaMetadataHeld"),
    Code.METADATA_BEHIND: ProblemKind(_WARNING, _DEGRADED, "drives", "OstrakaMetadataHeld"),
    Code.DRIVES_FULL: ProblemKind(_WARNING, _DEGRADED, "space", "OstrakaDriveFull"),
    Code.NODE_SLOW: ProblemKind(_WARNING, _NONE, "network", "OstrakaHardwareSlow"),
    Code.DRIVE_SLOW: ProblemKind(_WARNING, _NONE, "drives", "OstrakaHardwareSlow"),
    Code.METADATA_DISK_ALMOST_FULL: ProblemKind(
        _CRITICAL, _DEGRADED, "space", "OstrakaMetadataFull"
    ),
    Code.METADATA_SPACE_LOW: ProblemKind(_WARNING, _NONE, "space", "OstrakaEtcdHeadroom"),
    Code.METADATA_MOVE_ADVISED: ProblemKind(_WARNING, _NONE, "space", "OstrakaEtcdHeadroom"),
    Code.METADATA_MOVE_BLOCKED: ProblemKind(_WARNING, _NONE, _POSTGRES_CHECK, "postgresql.md"),
    Code.METADATA_OPTION_MISSING: _POSTGRES_RISK,
    Code.HISTORY_FILLS_DRIVES: ProblemKind(_WARNING, _NONE, "space", "OstrakaHistorySpaceLow"),
    Code.HISTORY_FILLS_METADATA: ProblemKind(_WARNING, _NONE, "space", "OstrakaHistorySpaceLow"),
    # One account must not fail the uptime check of the whole store.
    Code.HISTORY_AT_LIMIT: ProblemKind(_CRITICAL, _DEGRADED, "space", "OstrakaHistoryAtLimit"),
    Code.HISTORY_LIMIT_AHEAD: ProblemKind(_WARNING, _NONE, "space", "OstrakaHistorySpaceLow"),
    Code.HISTORY_NEAR_LIMIT: ProblemKind(_WARNING, _NONE, "space", "OstrakaHistorySpaceLow"),
    Code.HISTORY_NOT_NUMBERED: ProblemKind(_WARNING, _NONE, "requests", "OstrakaHistoryStalls"),
    Code.HISTORY_NOT_EXPIRING: ProblemKind(_WARNING, _NONE, "space", "OstrakaHistoryStalls"),
    Code.ORPHANS_DELETED_EARLY: ProblemKind(_WARNING, _NONE, "space", "orphans.md"),
    Code.CLOCK_WRONG: ProblemKind(_WARNING, _DEGRADED, "clocks", "OstrakaClockSkew"),
    Code.CLOCK_SKEW: ProblemKind(_WARNING, _NONE, "clocks", "OstrakaClockSkew"),
    Code.CLOCK_JUMPED_AHEAD: _CLOCK_JUMP,
    Code.CLOCK_JUMPED_BACK: _CLOCK_JUMP,
    Code.CLOCK_UNCONFIRMED: _CLOCK_JUMP,
    Code.CLOCK_RETURNED: ProblemKind(_INFO, _NONE, "clocks", "time.md"),
    Code.HISTORY_IN_FUTURE: _CLOCK_JUMP,
    Code.SITE_HANDING_OVER: ProblemKind(
        _CRITICAL, _NONE, "requests", "OstrakaSiteSwitchUnfinished"
    ),
    Code.SITES_DISCONNECTED: _STANDBY_LAG,
    Code.STANDBY_COPY_FAILS: _STANDBY_LAG,
    Code.STANDBY_BEHIND: _STANDBY_LAG,
    Code.STANDBY_UNKNOWN: _STANDBY_LAG,
    Code.STANDBY_NOT_JOINED: _STANDBY_LAG,
    Code.STANDBY_UNCHECKED: _SITES_DIFFER,
    Code.STANDBY_DIFFERED: _SITES_DIFFER,
    Code.SITE_WRITES_KEPT: _SITES_DIFFER,
    Code.STANDBY_NO_HISTORY: _SITE_NOTE._replace(severity=_WARNING),
    Code.SITE_IS_STANDBY: _SITE_NOTE,
    Code.STANDBY_COMPLETE: _SITE_NOTE,
    Code.OFFSITE_BLOCKED: _OFFSITE_FAULT,
    Code.OFFSITE_COPY_FAILS: _OFFSITE_FAULT,
    Code.OFFSITE_BEHIND: _OFFSITE_FAULT,
    Code.OFFSITE_UNKNOWN: _OFFSITE_FAULT,
    Code.OFFSITE_DIFFERED: _OFFSITE_FAULT,
    Code.OFFSITE_RESTORING: _OFFSITE_FAULT,
    Code.OFFSITE_RESTORE_FAILED: _OFFSITE_FAULT,
    Code.OFFSITE_NOT_RESUMED: _OFFSITE_FAULT,
    Code.OFFSITE_COMPLETE: _SITE_NOTE,
    Code.ROTATION_UNFINISHED: _EXPIRY._replace(runbook="OstrakaRotationUnfinished"),
    Code.CERTIFICATE_EXPIRED: _EXPIRY._replace(severity=_CRITICAL),
    Code.CERTIFICATE_RELOAD_FAILED: _EXPIRY._replace(runbook="OstrakaCertificateReloadFails"),
    Code.CERTIFICATE_EXPIRING: _EXPIRY,
    Code.BUNDLED_CA_EXPIRED: _EXPIRY,
    Code.REPLICATION_NOT_BEGUN: _REPLICATION_GAP,
    Code.REPLICATION_STUCK: _REPLICATION_STUCK,
    Code.REPLICATION_UNREACHABLE: _REPLICATION_GAP,
    Code.REPLICATION_BEHIND: _REPLICATION_STUCK._replace(runbook="OstrakaReplicationBehind"),
    Code.REPLICATION_REFUSED: _REPLICATION_STUCK._replace(runbook="OstrakaReplicationRefused"),
    Code.REPLICATION_INCOMPLETE: _REPLICATION_GAP,
    Code.REPLICATION_SKIPS_ENCRYPTED: _REPLICATION_GAP,
    Code.REPLICATION_UNVERSIONED: _REPLICATION_GAP,
    Code.REPLICATION_UNENCRYPTED: ProblemKind(_INFO, _NONE, "replication", "replication.md"),
    Code.REPLICATION_DROPS_CHANGES: ProblemKind(_INFO, _NONE, "replication", "replication.md"),
    Code.REPLICATION_COPYING: ProblemKind(_INFO, _NONE, "replication", "replication.md"),
    Code.LDAP_UNAVAILABLE: _LDAP_FAULT,
    Code.LDAP_USERS_UNVERIFIED: _LDAP_FAULT,
    Code.LDAP_REMOVALS_HELD: _LDAP_FAULT,
    Code.NO_KEEPER: ProblemKind(_WARNING, _DEGRADED, "drives", "OstrakaRepairStalls"),
    Code.JOB_STALLED: ProblemKind(_WARNING, _DEGRADED, "drives", "OstrakaJobStalled"),
    Code.REDUNDANCY_REDUCED: ProblemKind(_WARNING, _DEGRADED, "drives", "OstrakaToleranceReduced"),
    Code.MIXED_VERSIONS: ProblemKind(_WARNING, _NONE, "versions", "upgrade.md"),
    Code.DRIVES_RECOVERING: ProblemKind(_INFO, _DEGRADED, "drives", "failures.md"),
    Code.DRIVES_DRAINING: ProblemKind(_INFO, _DEGRADED, "drives", "drives.md"),
    Code.SHARDS_MOVING: ProblemKind(_INFO, _DEGRADED, "drives", "drives.md"),
    Code.GATEWAYS_CONNECTING: ProblemKind(_INFO, _DEGRADED, "network", "upgrade.md"),
    Code.NOT_SCANNED_YET: ProblemKind(_INFO, _DEGRADED, "drives", "monitoring.md"),
    Code.REPAIRING: ProblemKind(_INFO, _DEGRADED, "drives", "OstrakaRepairStalls"),
    Code.DRIVES_REMOVABLE: ProblemKind(_INFO, _NONE, "drives", "OstrakaDriveDead"),
    Code.WEAKER_OBJECTS: ProblemKind(_INFO, _NONE, "drives", "storage-classes.md"),
    Code.SHARDS_DAMAGED: ProblemKind(_INFO, _NONE, "drives", "OstrakaShardsDamaged"),
    Code.ORPHANS_SET_ASIDE: ProblemKind(_INFO, _NONE, "space", "orphans.md"),
    Code.NO_RECORD_CHECKSUMS: ProblemKind(_INFO, _NONE, "etcd", "upgrade.md"),
    Code.UPGRADE_UNFINISHED: ProblemKind(_INFO, _NONE, "versions", "upgrade.md"),
    Code.METADATA_MOVING: _POSTGRES_NOTE,
    Code.POSTGRES_NOT_IN_USE: _POSTGRES_NOTE,
    Code.POSTGRES_SINGLE_SERVER: _POSTGRES_NOTE,
    Code.NO_PARITY: ProblemKind(_INFO, _NONE, "settings", "sizing.md"),
    Code.OLD_GATEWAY: ProblemKind(_WARNING, _NONE, "versions", "upgrade.md"),
}


def problem(
    code: Code,
    *,
    severity: Severity | None = None,
    drives: Sequence[Drive] = (),
    command: Sequence[str] = (),
    machine: str = "",
    **values: int | str,
) -> Problem:
    """Create a problem. `values` fill its message, and `severity` overrides the default."""
    kind = KINDS[code]
    return Problem(
        code=code.value,
        severity=severity or kind.severity,
        values=values,
        drives=tuple(drive.summary for drive in drives),
        command=tuple(command),
        machine=machine,
        runbook=kind.runbook,
    )
