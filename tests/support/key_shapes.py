"""Object keys in the shapes that applications use, for tests and benchmarks of listings."""

import random
from collections.abc import Callable
from datetime import UTC, datetime, timedelta

FOLDERS = 100
_START = datetime(2025, 1, 1, tzinfo=UTC)


def _numbered(count: int, _: random.Random) -> list[str]:
    return [f"folder-{n * FOLDERS // count:03}/{n:09}.jpg" for n in range(count)]


def _random_hex(count: int, rng: random.Random) -> list[str]:
    folders = [rng.randbytes(16).hex() for _ in range(FOLDERS)]
    return [f"{folders[n % FOLDERS]}/{rng.randbytes(16).hex()}" for n in range(count)]


def _timestamps(count: int, _: random.Random) -> list[str]:
    step = timedelta(days=FOLDERS) / count
    return [(_START + n * step).isoformat("/", "milliseconds") for n in range(count)]


def _long_prefix(count: int, rng: random.Random) -> list[str]:
    shared = "warehouse.analytics.events." * 8
    return [f"{shared}{n % FOLDERS}/{shared}{rng.randbytes(6).hex()}" for n in range(count)]


def _uneven(count: int, rng: random.Random) -> list[str]:
    """Return keys of which half are in one folder, a sixth in the next largest, and so on."""
    folders = ["".join(rng.choices("abcdefghijklmnopqrstuvwxyz", k=7)) for _ in range(FOLDERS)]
    ranks = [
        n if n < FOLDERS else (int(1 / (1 - rng.random())) - 1) % FOLDERS for n in range(count)
    ]
    return [f"{folders[rank]}/IMG_{n}.png" for n, rank in enumerate(ranks)]


def _non_ascii(count: int, rng: random.Random) -> list[str]:
    def word(size: int) -> str:
        return "".join(chr(rng.randrange(0x4E00, 0x9FFF)) for _ in range(size))

    folders = [f"отчёт-{word(2)}" for _ in range(FOLDERS)]
    return [f"{folders[n % FOLDERS]}/{word(4)}" for n in range(count)]


SHAPES: dict[str, Callable[[int, random.Random], list[str]]] = {
    "numbered": _numbered,
    "random_hex": _random_hex,
    "timestamps": _timestamps,
    "long_prefix": _long_prefix,
    "uneven": _uneven,
    "non_ascii": _non_ascii,
}


def make_keys(shape: str, count: int) -> list[bytes]:
    """Return `count` sorted keys of a shape, in `FOLDERS` folders."""
    return sorted(key.encode() for key in SHAPES[shape](count, random.Random(1)))
