"""Profiles, which bias a seed toward particular client calls and faults.

A uniform mix rarely produces an interleaving that needs three specific events in a row. A profile
draws from the same calls and faults, but favors those that interact.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field

CALL_WEIGHTS: Mapping[str, int] = {
    "put": 24,
    "get": 24,
    "head": 8,
    "delete": 10,
    "put_if_absent": 7,
    "put_if_same": 7,
    "copy": 6,
    "rename": 4,
    "list": 8,
    "upload": 3,
    "join_upload": 2,
    "delete_many": 2,
    "put_version": 2,
    "get_version": 1,
    "put_limited": 3,
    "end_limited": 1,
    "get_slowly": 1,
}
FAULT_WEIGHTS: Mapping[str, int] = {
    "kill_node": 5,
    "cut_power": 5,
    "cut_power_during_io": 4,
    "blackout": 5,
    "partition": 5,
    "break_connections": 3,
    "slow_network": 2,
    "lose_responses": 4,
    "stop_etcd": 2,
    "lag_watches": 2,
    "kill_gateway": 3,
    "kill_keeper": 2,
    "pause_process": 3,
    "set_trap": 4,
    "flip_bits": 6,
    "inject_errors": 3,
    "slow_flushes": 2,
    "fill": 2,
    "move": 3,
    "lose_drive": 2,
    "drain_and_return": 2,
    "jump_clock": 2,
    "take_host_offline": 1,
}
GATEWAY, KEEPER = "gateway", "keeper"


@dataclass(frozen=True, slots=True)
class TrapTemplate:
    """A template for an `etcd.Trap` that lasts between `seconds_min` and `seconds_max`."""

    label: str
    effect: str
    seconds_min: float
    seconds_max: float
    process_prefix: str = GATEWAY
    follow_up: str = ""
    """The name of a client call or drive fault to run once the trap is triggered."""


_ANY = (
    TrapTemplate("object", "pause", 0.5, 8.0),
    TrapTemplate("object", "lost", 0.1, 4.0),
    TrapTemplate("delete", "dropped", 0.1, 4.0),
    TrapTemplate("rename", "lost", 0.1, 4.0),
    TrapTemplate("finish", "killed", 0.0, 0.0),
    TrapTemplate("read", "pause after", 0.5, 6.0),
    TrapTemplate("cluster", "lost", 0.1, 2.0, ""),
    TrapTemplate("claim", "pause", 0.5, 20.0, KEEPER),
    TrapTemplate("marks", "pause after", 0.5, 5.0, KEEPER),
)
_LATE = 30.0, 48.0, "gateway0"  # the other gateways keep running


@dataclass(frozen=True, slots=True)
class Profile:
    """Overrides of the default call weights, fault weights and timings."""

    name: str
    call_weights: Mapping[str, int] = field(default_factory=dict)
    fault_weights: Mapping[str, int] = field(default_factory=dict)
    traps: tuple[TrapTemplate, ...] = _ANY
    keys: tuple[int, int] = (4, 12)
    quiet_seconds_max: float = 2.6
    sweep_seconds: float = 30.0
    garbage_seconds: float = 30.0
    """The grace period before garbage is deleted."""
    watch_lag_seconds: float = 3.0


PROFILES = (
    Profile("fair"),
    Profile(
        "late commits",
        call_weights={"put": 20, "copy": 2, "rename": 1, "list": 3},
        fault_weights={"set_trap": 50, "jump_clock": 10},
        traps=(
            TrapTemplate("object", "pause", *_LATE),
            TrapTemplate("object", "pause", *_LATE),
            TrapTemplate("object", "lost", *_LATE, "rewrite_all"),
            TrapTemplate("claim", "pause", 2.0, 12.0, KEEPER),
        ),
        keys=(3, 5),
        sweep_seconds=4.0,
    ),
    Profile(
        "copies",
        call_weights={
            "put": 12,
            "copy": 22,
            "rename": 14,
            "delete": 10,
            "list": 3,
            "upload": 2,
            "get_slowly": 0,
        },
        fault_weights={"set_trap": 30},
        traps=(
            TrapTemplate("object", "pause", 10.0, 18.0, "gateway0", "rewrite_all"),
            TrapTemplate("object", "pause", 10.0, 18.0, "gateway0", "rewrite_all"),
            TrapTemplate("read", "pause after", 10.0, 18.0, "gateway0", "rewrite_all"),
            TrapTemplate("rename", "pause", 1.0, 8.0),
            TrapTemplate("rename", "lost", 0.5, 5.0),
            TrapTemplate("claim", "pause", 1.0, 12.0, KEEPER),
        ),
        keys=(6, 9),
        quiet_seconds_max=2.0,
        garbage_seconds=4.0,
    ),
    Profile(
        "lost responses",
        call_weights={
            "put": 18,
            "put_if_absent": 14,
            "put_if_same": 16,
            "delete": 16,
            "copy": 3,
            "put_limited": 8,
            "end_limited": 3,
        },
        fault_weights={"set_trap": 50, "lose_responses": 10},
        traps=(
            TrapTemplate("object", "lost", 0.5, 4.0, follow_up="rewrite_all"),
            TrapTemplate("object", "lost", 0.5, 4.0),
            TrapTemplate("object", "lost all", 1.0, 6.0),
            TrapTemplate("object", "dropped", 0.5, 3.0),
            TrapTemplate("delete", "dropped", 1.0, 4.0, follow_up="replace_same"),
            TrapTemplate("delete", "dropped", 1.0, 4.0, follow_up="replace_same"),
            TrapTemplate("delete", "lost", 0.5, 4.0),
            TrapTemplate("rename", "lost", 0.5, 4.0),
        ),
        keys=(3, 4),
        quiet_seconds_max=2.0,
    ),
    Profile(
        "buckets",
        call_weights={
            "remake_bucket": 7,
            "get_slowly": 0,
            "put": 26,
            "list": 12,
            "upload": 4,
            "join_upload": 3,
        },
        fault_weights={"lag_watches": 16, "set_trap": 20, "partition": 8},
        traps=(
            TrapTemplate("object", "pause", 2.0, 6.0, follow_up="remake_bucket"),
            TrapTemplate("object", "pause", 2.0, 6.0, follow_up="remake_bucket"),
            TrapTemplate("object", "lost", 0.5, 3.0),
            TrapTemplate("read", "pause after", 2.0, 6.0, follow_up="remake_bucket"),
            TrapTemplate("upload", "pause", 2.0, 5.0, follow_up="remake_bucket"),
            TrapTemplate("remove bucket", "lost", 0.1, 3.0),
        ),
        keys=(2, 4),
        watch_lag_seconds=8.0,
    ),
    Profile(
        "uploads",
        call_weights={"upload": 30, "join_upload": 40, "put": 8, "get": 16, "copy": 4, "list": 3},
        fault_weights={"set_trap": 40, "kill_gateway": 6},
        traps=(
            TrapTemplate("upload", "pause", 1.0, 6.0, follow_up="put_shared_parts"),
            TrapTemplate("upload", "pause", 1.0, 6.0, follow_up="put_shared_parts"),
            TrapTemplate("upload", "killed", 0.0, 0.0),
            TrapTemplate("upload", "lost", 0.1, 3.0),
            TrapTemplate("finish", "killed", 0.0, 0.0),
            TrapTemplate("finish", "killed before", 0.0, 0.0),
            TrapTemplate("finish", "lost", 0.5, 5.0),
            TrapTemplate("finish", "pause", 0.5, 5.0),
            TrapTemplate("part", "pause", 2.0, 6.0, follow_up="complete_shared"),
            TrapTemplate("part", "pause", 2.0, 6.0, follow_up="complete_shared"),
            TrapTemplate("part", "lost", 0.5, 4.0),
        ),
        keys=(2, 4),
        quiet_seconds_max=2.0,
    ),
    Profile(
        "moves",
        call_weights={"put": 34},
        fault_weights={
            "drain_and_return": 24,
            "lose_drive": 6,
            "move": 6,
            "set_trap": 24,
            "kill_keeper": 5,
        },
        traps=(
            TrapTemplate("object", "pause", 15.0, 40.0, "gateway0", "drain_and_return"),
            TrapTemplate("object", "pause", 4.0, 25.0, "gateway0", "drain_and_return"),
            TrapTemplate("part", "pause", 4.0, 25.0),
            TrapTemplate("cluster", "lost", 0.1, 2.0, ""),
        ),
        keys=(8, 14),
        quiet_seconds_max=3.0,
    ),
    Profile(
        "offline drives",
        call_weights={"put": 40},
        fault_weights={
            "inject_errors": 14,
            "kill_node": 12,
            "slow_flushes": 6,
            "take_host_offline": 6,
            "take_two_hosts_offline": 20,
            "take_host_offline_during_etcd_outage": 20,
            "set_trap": 10,
        },
        traps=(
            TrapTemplate("marks", "pause after", 0.5, 6.0, KEEPER),
            TrapTemplate("object", "pause", 0.5, 6.0),
        ),
        keys=(6, 12),
    ),
    Profile(
        "versions",
        call_weights={"put_version": 40, "get_version": 16, "put": 12},
        fault_weights={"jump_clock": 16, "set_trap": 8},
        keys=(3, 4),
    ),
    Profile(
        "power",
        call_weights={"put": 40, "upload": 6, "get_slowly": 6},
        fault_weights={"cut_power": 14, "cut_power_during_io": 12, "blackout": 16, "flip_bits": 14},
        quiet_seconds_max=3.0,
    ),
)


def profile_of(seed: int) -> Profile:
    """Return a seed's profile. Consecutive seeds cycle through all profiles."""
    return PROFILES[seed % len(PROFILES)]
