"""The declaration of a background job."""

from collections.abc import Awaitable, Callable
from enum import Enum, IntEnum, auto
from typing import Any

import msgspec

from ops.keeper.framework.position import SavedPosition
from ops.keeper.framework.share import Share
from ops.keeper.job_status import JobStatus

REST_FACTOR = 0.5
"""The pause after each step of a job, as a fraction of its duration. It leaves time for clients."""

Step = Callable[[], Awaitable[bool | None]]


class Cost(IntEnum):
    """How much CPU time a job takes in a busy store. Jobs of equal cost are spread evenly."""

    LIGHT = auto()
    MEDIUM = auto()
    HEAVY = auto()


class StepResult(Enum):
    """How an attempt to run one step of a job has ended, if not with an error."""

    MORE_DUE = auto()
    CAUGHT_UP = auto()
    PAUSED = auto()
    """The job waits on purpose: as for resting drives or a rebuild, or while deletion is held."""
    RUNS_ELSEWHERE = auto()
    NO_LEADER = auto()


class Job(msgspec.Struct):
    """A periodic job. `work` does one step, and returns True if more is due at once.

    A step that can take minutes must call `placement.runtime.progress.note_progress`. The job also
    needs a field in `JobStatuses`.
    """

    name: str
    work: Step

    # When it runs
    every_seconds: float
    first_after_seconds: float = 0.0
    rest_factor: float = REST_FACTOR
    """A job that paces itself sets this to 0."""
    is_due: Callable[[], Awaitable[bool]] | None = None
    """Returns whether a step is needed. It is asked before the costlier checks for `deletes`."""
    is_idle: Callable[[float], bool] = lambda _: False
    """Receives the monotonic time at which the last step began, and returns without I/O whether
    another step would still find nothing to do. An idle job runs only every `SAFETY_POLL_SECONDS`.
    """
    lets_drives_idle: bool = False
    """Whether the job starts no new work in the drives' scheduled idle periods."""
    gives_way: bool = False
    """Whether the job pauses while missing shards are being rebuilt."""
    changes_objects: bool = False
    """Whether the job changes what clients see. It then pauses while the site is a standby."""
    deletes: bool = False
    """Whether the job deletes data that no record refers to. It then runs only while the metadata
    is verified and deletion is not on hold.
    """

    # Where it runs in a cluster
    election: str = ""
    """The election whose winner runs the job and publishes its status. The default is `name`."""
    on_every_keeper: bool = False
    share: Share | None = None
    """Divides the job by ranges. Every keeper then runs it for the ranges in its share."""
    cost: Cost | None = Cost.LIGHT
    """With None, the job stays with whichever keeper wins its election."""
    step_aside_seconds: Callable[[], float] | None = None
    """Returns how long the job's leader should leave it to the other keepers, or 0."""

    # What it keeps
    position: SavedPosition[Any] | None = None
    """Is loaded before the first step on this keeper, and saved after steps that change it."""
    drop: Callable[[], Awaitable[None]] | None = None
    """Cancels what the job keeps running between steps, and discards what another keeper could
    outdate. It is called when the job leaves this keeper or gives way.
    """
    close: Callable[[], Awaitable[None]] | None = None
    """Releases the job's resources at shutdown, after `drop`."""

    # What it reports
    status: Callable[[], JobStatus | None] | None = None
    progress: Callable[[], object] = lambda: None
    """Returns a value that changes whenever the job gets something done, such as a counter."""
    is_behind: Callable[[], bool] = lambda: False
    """Returns whether work is waiting that should advance. A step is then no progress in itself."""
    has_workers: bool = False
    """Whether `work` returns True just because tasks are running, which is no progress either."""
    stall_factor: float = 1.0
    """How many times `STALL_SECONDS` the job may go without progress."""

    def __post_init__(self) -> None:
        self.election = self.election or self.name
