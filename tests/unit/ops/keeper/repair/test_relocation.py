"""Planning which shards of a blob can move together."""

import pytest

from ops.keeper.repair.relocation import relocatable_shards
from placement.ids import DriveId

A, B, C, D, E = [DriveId(bytes([n]) * 16) for n in range(5)]
HOMES = {0: A, 1: B, 2: C}


@pytest.mark.parametrize(
    "held",
    [
        {0: [A], 1: [B], 2: [C]},
        {0: [B], 1: [C], 2: [D]},
        {0: [B], 1: [A], 2: [C]},
        {0: [B, D], 1: [A, E], 2: [C]},
        {0: [A, B], 1: [C], 2: [A]},
        {0: [A], 1: [A], 2: [A]},
    ],
)
def test_all_shards_move_when_every_preferred_drive_is_available(
    held: dict[int, list[DriveId]],
) -> None:
    assert relocatable_shards(held, HOMES) == [0, 1, 2]


@pytest.mark.parametrize(
    ("held", "able"),
    [
        ({0: [A], 1: [B], 2: [D]}, [0, 1]),
        ({0: [A], 1: [D], 2: [B]}, [0]),
        ({0: [B], 1: [D], 2: [A]}, []),
        ({0: [D], 1: [A], 2: [B]}, []),
        ({0: [D], 1: [E], 2: [B, A]}, []),
    ],
)
def test_shard_stays_if_its_target_holds_a_shard_whose_own_drive_is_offline(
    held: dict[int, list[DriveId]], able: list[int]
) -> None:
    assert relocatable_shards(held, {0: A, 1: B}) == able


def test_missing_shard_blocks_no_move() -> None:
    assert relocatable_shards({0: [B], 1: [], 2: [C]}, HOMES) == [0, 2]
