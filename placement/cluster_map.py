"""The cluster map: an immutable, versioned list of drives that is used to place and find shards."""

import itertools
import math
from dataclasses import dataclass, field, replace
from enum import Enum

import msgspec

from placement.drive_classes import DRIVE_CLASSES, HDD, SSD
from placement.errors import MetadataFormatTooNew
from placement.ids import DriveId, Epoch, Slot
from placement.schemes import Scheme, StorageClassSchemes

PARTITIONS_MIN = 1 << 12
"""The partition count of a `serve` store. It balances up to 300 drives."""
PARTITIONS_DEFAULT = 1 << 14
"""The partition count of a new cluster. It balances up to 1,200 drives."""
PARTITIONS_MAX = 1 << 16
PARTITION_COUNTS = tuple(1 << bits for bits in range(12, 17))
"""The partition counts that an operator can choose from."""
SLOTS_MAX = 1 << 32
STORAGE_CLASSES_MAX = 32
"""Maximum number of storage classes with a scheme. Every process reads the whole map."""
ANY_ZONE = "any"
"""The zone in which placement sees every drive while it ignores zones."""
FORMAT_VERSION = 1
BALANCED_MAP_FORMAT_VERSION = 2
"""Format version of a balanced map. Releases without effective weights must reject it, because they
would place shards differently."""
BOUND_FRAGMENTS_VERSION = 3
"""Format version of a balanced map whose fragment checksums are bound to their position. Release
0.1.0 must reject it, because it would treat those fragments as corrupt."""
BUCKET_HISTORY_FORMAT = 5
"""The stored format once any bucket has had history. Keepers of earlier releases would neither
repair nor move what the history retains, and would replace the bucket's record with a copy from
before it had history.
"""
EXTENDED_OBJECTS_FORMAT = 6
"""The stored format once objects can be appended to, compressed or placed by drive class. Earlier
releases would return wrong bytes for such objects, or delete their shards.
"""
NEWEST_FORMAT = 7
"""The stored format of new stores, and of others once the operator has finished the upgrade. It never
rises automatically. Whatever release 0.3.0 could not read, or would ignore unsafely, must require it.
"""


class _StoredMap(msgspec.Struct, frozen=True, array_like=True):
    """The stored form of the map. New fields are appended, and unknown fields are ignored."""

    epoch: int
    partition_count: int
    scheme: tuple[int, int, int]
    drives: list[_StoredDrive]
    open_epochs: list[int]
    lineage: list[int] = []
    classes: list[tuple[str, int, int, int]] = []
    drive_class_by_storage_class: dict[str, str] = {}
    bucket_schemes: list[tuple[int, int, int, str]] = []
    small_object_bytes: int = 0
    retired_schemes: list[tuple[int, int, str]] = []


class _StoredDrive(msgspec.Struct, frozen=True, array_like=True):
    """The stored form of a drive. New fields are appended with defaults."""

    slot: int
    drive_id: bytes
    node: str
    host: str
    zone: str
    weight: float
    state: str
    awaited: bool = False
    drive_class: str = ""
    class_weight_factor: float = 1.0
    ignored_zone: str | None = None
    """The drive's zone if placement ignores it. `zone` is then `ANY_ZONE`, so that releases without
    this field place shards in the same way."""


class _StoredBalancedMap(msgspec.Struct, frozen=True, array_like=True):
    """The stored form of a balanced map: effective weights in drive order, then the map. New fields
    are appended with defaults."""

    effective_weights: list[float]
    map: _StoredMap


_decoder = msgspec.msgpack.Decoder(_StoredMap)
_balanced_decoder = msgspec.msgpack.Decoder(_StoredBalancedMap)


class DriveState(Enum):
    """A drive's state in the map. `UP` serves reads and writes, `DRAINING` only reads, and `OUT`
    neither: its shards are rebuilt elsewhere."""

    UP = "up"
    DRAINING = "draining"
    OUT = "out"


@dataclass(frozen=True, slots=True)
class MapDrive:
    """A drive's entry in the cluster map.

    `node` names the process that serves the drive. Zones contain hosts, and hosts contain drives.
    `weight` is the drive's share relative to the other drives. A drive of weight 0 holds nothing,
    so a drive that is being emptied is `DRAINING` and keeps its weight.
    """

    slot: Slot
    drive_id: DriveId
    node: str
    host: str
    zone: str
    weight: float = 1.0
    state: DriveState = DriveState.UP
    tuned_weight: float | None = None
    """The effective weight, if it differs from `weight`. Only balanced maps set it."""
    is_auto_out: bool = False
    """Whether the drive was marked out automatically after a long absence. Such a drive is put back
    into service when it returns."""
    drive_class: str = ""
    """The drive's class. It is "" for all drives until the store first uses drive classes."""
    class_weight_factor: float = 1.0
    """The drive's effective weight among the drives of its class, as a multiple of `weight`."""
    is_zone_ignored: bool = False
    """Whether shards are spread over hosts alone (see `placement.zones`). All drives agree on it."""

    @property
    def placement_zone(self) -> str:
        """The zone that placement uses."""
        return ANY_ZONE if self.is_zone_ignored else self.zone

    @property
    def effective_weight(self) -> float:
        """The weight that placement uses: the tuned weight if there is one, otherwise `weight`."""
        return self.weight if self.tuned_weight is None else self.tuned_weight


@dataclass(frozen=True, slots=True)
class ClusterMap:
    """One version (epoch) of the cluster's drives and erasure-coding schemes."""

    epoch: Epoch
    drives: tuple[MapDrive, ...]
    scheme: Scheme
    partition_count: int = PARTITIONS_MIN
    open_epochs: tuple[Epoch, ...] = field(default=())
    """Earlier epochs whose shards may not all have been moved yet, newest first."""
    lineage: tuple[Epoch, ...] = ()
    """Earlier epochs with a different placement, oldest first. A drive keeps the shard index that
    it had in these epochs, so that no shard moves between drives that stay in the map (see
    `hashing.Placement`).
    """
    classes: tuple[tuple[str, Scheme], ...] = ()
    """The storage classes that have their own scheme, sorted by name."""
    balanced: bool = False
    """Whether changes to the map tune effective weights. New maps are balanced. Older maps use
    plain weights until an operator balances them."""
    binds_fragments: bool = False
    """Whether the checksums of new fragments are bound to their position (see `fragment_binding`).
    It is set only in balanced maps, and never in maps written by release 0.1.0."""
    stored_format: int = 0
    """The store's format if it is at least `BUCKET_HISTORY_FORMAT`, and otherwise 0. Every process
    reads the map when it starts, and a release that does not know the format rejects the map."""
    bucket_schemes: tuple[Scheme, ...] = ()
    """The schemes with a drive class that buckets have. Writes use a class only if it is named."""
    small_object_bytes: int = 0
    """If positive, blobs whose scheme names no drive class go to the SSDs up to this size, and to the
    hard disks above it."""
    stored_schemes: frozenset[Scheme] = frozenset()
    """The schemes that may have blobs, on a drive class or on all drives, with the default stripe size.

    Every map adds the schemes of its own settings and passes the set on to the next map, so no change
    of a setting can forget one. Only the keeper's count removes any (`with_counted_schemes`).
    """

    def __post_init__(self) -> None:
        """Complete `stored_schemes`, and raise ValueError if the map is inconsistent."""
        object.__setattr__(self, "stored_schemes", self.stored_schemes | self.active_schemes)
        slots = [drive.slot for drive in self.drives]
        ids = [drive.drive_id for drive in self.drives]
        if len(set(slots)) != len(slots) or len(set(ids)) != len(ids):
            raise ValueError("the cluster map contains a slot or a drive twice")
        count = self.partition_count
        if not 1 <= count <= PARTITIONS_MAX or count & (count - 1):
            raise ValueError("the number of partitions must be a power of two, at most 65536")
        for drive in self.drives:
            if not 0 <= drive.slot < SLOTS_MAX:
                raise ValueError(f"slot {drive.slot} is out of range")
            if not (drive.weight >= 0 and math.isfinite(drive.weight)):
                raise ValueError(f"slot {drive.slot} has the invalid weight {drive.weight}")
            if drive.tuned_weight is not None and not (
                self.balanced and drive.tuned_weight > 0 and math.isfinite(drive.tuned_weight)
            ):
                raise ValueError(
                    f"slot {drive.slot} has the invalid effective weight {drive.tuned_weight}"
                )
            if drive.drive_class not in ("", *DRIVE_CLASSES) or not (
                0 < drive.class_weight_factor < math.inf
            ):
                raise ValueError(f"slot {drive.slot} has an invalid drive class or class weight")
        names = [name for name, _ in self.classes]
        if len(names) > STORAGE_CLASSES_MAX or names != sorted(set(names)):
            raise ValueError(
                "a cluster map can have at most 32 storage classes, which must be unique and "
                "sorted by name"
            )

    @property
    def schemes(self) -> StorageClassSchemes:
        """The schemes that new blobs are written with."""
        return StorageClassSchemes(self.scheme, self.classes, self.small_object_bytes)

    @property
    def tolerance(self) -> int:
        """The number of drive failures that every scheme in the map survives."""
        return min([self.schemes.tolerance, *(scheme.m for scheme in self.bucket_schemes)])

    @property
    def uses_drive_classes(self) -> bool:
        """Whether drives have classes. Until they do, tags in blob ids have no effect."""
        return any(drive.drive_class for drive in self.drives)

    def drives_in_class(self, drive_class: str) -> tuple[MapDrive, ...]:
        """Return a class's drives that get new shards, with their effective weights in the class."""
        return tuple(
            replace(drive, tuned_weight=drive.weight * drive.class_weight_factor)
            for drive in self.drives
            if drive.drive_class == drive_class and drive.state is DriveState.UP and drive.weight
        )

    def named_schemes(self, drive_class: str) -> list[Scheme]:
        """Return the schemes of the storage classes and buckets that name a drive class."""
        schemes = (*(scheme for _, scheme in self.classes), *self.bucket_schemes)
        return [scheme for scheme in schemes if scheme.drive_class == drive_class]

    def automatic_schemes(self, drive_class: str) -> list[Scheme]:
        """Return the schemes that `small_object_bytes` puts on a drive class, the default first."""
        if not self.small_object_bytes:
            return []
        schemes = (self.scheme, *self.named_schemes(""))
        return [one.on(HDD) if drive_class == HDD else one.copies.on(SSD) for one in schemes]

    def schemes_on(self, drive_class: str) -> list[Scheme]:
        """Return all schemes with which new blobs are stored on a drive class."""
        return [*self.automatic_schemes(drive_class), *self.named_schemes(drive_class)]

    @property
    def active_schemes(self) -> frozenset[Scheme]:
        """The part of `stored_schemes` that the current settings use for new blobs."""
        on_classes = (one for name in DRIVE_CLASSES for one in self.schemes_on(name))
        return frozenset(
            Scheme(one.k, one.m, drive_class=one.drive_class)
            for one in (self.scheme, *self.named_schemes(""), *on_classes)
        )

    def stored_schemes_on(self, drive_class: str) -> list[Scheme]:
        """Return the schemes that may have blobs on a drive class, or on all drives for "", widest first."""
        schemes = (one for one in self.stored_schemes if one.drive_class == drive_class)
        return sorted(schemes, key=lambda one: (one.width, one.k), reverse=True)

    @property
    def widest_stored_scheme(self) -> Scheme:
        """The scheme that needs the most drives, among those that may have blobs."""
        return max(self.stored_schemes, key=lambda one: (one.width, one.k))

    def usual_scheme_on(self, drive_class: str) -> Scheme:
        """Return the scheme that estimates assume for a drive class, or for all drives with ""."""
        if not drive_class:
            return self.scheme
        usual = self.scheme if drive_class == HDD else self.scheme.copies
        schemes = self.schemes_on(drive_class) or self.stored_schemes_on(drive_class)
        return next(iter(schemes), usual.on(drive_class))

    def encode_layout(self) -> bytes:
        """Serialize the map without its epoch and its schemes, which place no stored shard."""
        return replace(
            self,
            epoch=Epoch(0),
            scheme=Scheme(1, 0),
            classes=(),
            bucket_schemes=(),
            small_object_bytes=0,
            stored_schemes=frozenset(),
        ).encode()

    def encode(self) -> bytes:
        """Serialize the map as a version byte followed by MessagePack."""
        fields: list[object] = [
            self.epoch,
            self.partition_count,
            (self.scheme.k, self.scheme.m, self.scheme.stripe_size_bytes),
            [_drive_fields(drive) for drive in self.drives],
            list(self.open_epochs),
        ]
        retired = self.stored_schemes - self.active_schemes
        has_class_fields = self.uses_drive_classes or bool(retired)
        if self.lineage or self.classes or has_class_fields:  # optional trailing field
            fields.append(list(self.lineage))
        if self.classes or has_class_fields:  # optional trailing field
            fields.append([(n, s.k, s.m, s.stripe_size_bytes) for n, s in self.classes])
        if has_class_fields:  # optional trailing fields
            fields += [
                {name: s.drive_class for name, s in self.classes if s.drive_class},
                [(s.k, s.m, s.stripe_size_bytes, s.drive_class) for s in self.bucket_schemes],
                self.small_object_bytes,
            ]
        if retired:  # optional trailing field
            fields.append(sorted((s.k, s.m, s.drive_class) for s in retired))
        # Earlier releases take this byte for an unknown version of the map.
        prefix = bytes([self.stored_format - 1]) if self.stored_format else b""
        if self.balanced:
            effective_weights = [drive.effective_weight for drive in self.drives]
            version = (
                BOUND_FRAGMENTS_VERSION if self.binds_fragments else BALANCED_MAP_FORMAT_VERSION
            )
            return prefix + bytes([version]) + msgspec.msgpack.encode([effective_weights, fields])
        return prefix + bytes([FORMAT_VERSION]) + msgspec.msgpack.encode(fields)

    @classmethod
    def decode(cls, data: bytes) -> ClusterMap:
        """Parse a stored map. Raises ValueError, or MetadataFormatTooNew if a newer release wrote it."""
        stored_format = 0
        if data and BUCKET_HISTORY_FORMAT <= data[0] + 1 <= NEWEST_FORMAT:
            stored_format, data = data[0] + 1, data[1:]
        if not data or data[0] < FORMAT_VERSION:
            raise ValueError("malformed cluster map: the format version is missing")
        if data[0] > BOUND_FRAGMENTS_VERSION:
            raise MetadataFormatTooNew(
                "the cluster map was written by a newer version of Ostraka: update this program"
            )
        balanced = data[0] >= BALANCED_MAP_FORMAT_VERSION
        effective_weights: list[float] = []
        try:
            if balanced:
                both = _balanced_decoder.decode(data[1:])
                effective_weights, stored = both.effective_weights, both.map
            else:
                stored = _decoder.decode(data[1:])
        except (msgspec.DecodeError, UnicodeDecodeError) as error:
            raise ValueError("malformed cluster map") from error
        if balanced and len(effective_weights) != len(stored.drives):
            raise ValueError(
                "malformed cluster map: the number of effective weights differs from the number "
                "of drives"
            )
        return cls(
            epoch=Epoch(stored.epoch),
            drives=tuple(
                MapDrive(
                    Slot(drive.slot),
                    DriveId(drive.drive_id),
                    drive.node,
                    drive.host,
                    drive.zone if drive.ignored_zone is None else drive.ignored_zone,
                    drive.weight,
                    DriveState(drive.state),
                    None if effective_weight in (None, drive.weight) else effective_weight,
                    drive.awaited,
                    drive.drive_class,
                    drive.class_weight_factor,
                    drive.ignored_zone is not None,
                )
                for drive, effective_weight in itertools.zip_longest(
                    stored.drives, effective_weights
                )
            ),
            scheme=Scheme(*stored.scheme),
            partition_count=stored.partition_count,
            open_epochs=tuple(Epoch(epoch) for epoch in stored.open_epochs),
            lineage=tuple(Epoch(epoch) for epoch in stored.lineage),
            classes=tuple(
                (name, Scheme(k, m, stripe, stored.drive_class_by_storage_class.get(name, "")))
                for name, k, m, stripe in stored.classes
            ),
            balanced=balanced,
            binds_fragments=data[0] == BOUND_FRAGMENTS_VERSION,
            stored_format=stored_format,
            bucket_schemes=tuple(Scheme(*scheme) for scheme in stored.bucket_schemes),
            small_object_bytes=stored.small_object_bytes,
            stored_schemes=frozenset(
                Scheme(k, m, drive_class=name) for k, m, name in stored.retired_schemes
            ),
        )


def _drive_fields(drive: MapDrive) -> tuple[object, ...]:
    """Return the fields of `_StoredDrive`, without the trailing ones that have their defaults."""
    fields = (
        *(drive.slot, drive.drive_id, drive.node, drive.host, drive.placement_zone),
        *(drive.weight, drive.state.value),
    )
    with_class = (*fields, drive.is_auto_out, drive.drive_class, drive.class_weight_factor)
    if drive.is_zone_ignored:
        return (*with_class, drive.zone)
    if drive.drive_class:
        return with_class
    return (*fields, True) if drive.is_auto_out else fields
