"""Calls the ISA-L library bundled with pyeclib directly, avoiding the GIL, copies and headers.

Only `placement.codec` uses this module, with pyeclib as the reference and the fallback. Matrices
and tables match liberasurecode's `isa_l_rs_cauchy` (an identity matrix above a Cauchy matrix over
GF(2^8)), so both produce identical bytes.
"""

from collections.abc import Sequence
from functools import lru_cache
from pathlib import Path
from typing import Any

import _cffi_backend
import pyeclib_c

from placement.buffer import Buffer

_TABLE_SIZE_BYTES = 32
"""ISA-L expands every coefficient to a table of this size."""
_CACHED_LOSS_PATTERNS_MAX = 256
"""Number of loss patterns for which a codec caches decoding tables of a few kilobytes each."""


class IsalLibrary:
    """The ISA-L shared library, loaded once per process."""

    def __init__(self, path: Path) -> None:
        """Load the library. Raise OSError, or AttributeError if a function is missing."""
        self.ffi: Any = _cffi_backend.FFI()  # `cffi.FFI` would import the slow pycparser
        self._library = _cffi_backend.load_library(str(path))  # unloaded when it is collected

        def find(name: str, result: str, parameters: str) -> Any:
            return self._library.load_function(self.ffi.typeof(f"{result}(*)({parameters})"), name)

        array = "unsigned char *"
        self.generate_matrix = find("gf_gen_cauchy1_matrix", "void", f"{array}, int, int")
        self.invert_matrix = find("gf_invert_matrix", "int", f"{array}, {array}, int")
        self.multiply = find("gf_mul", "unsigned char", "unsigned char, unsigned char")
        self.init_tables = find("ec_init_tables", "void", f"int, int, {array}, {array}")
        self.encode_data = find(
            "ec_encode_data", "void", f"int, int, int, {array}, {array}*, {array}*"
        )


@lru_cache(maxsize=1)
def load_bundled_isal() -> IsalLibrary | None:
    """Load the ISA-L library from pyeclib's wheel, or return None if the wheel has none."""
    directory = Path(pyeclib_c.__file__).parent / "pyeclib.libs"
    for path in sorted(directory.glob("libisal*.so*")):
        try:
            return IsalLibrary(path)
        except OSError, AttributeError:
            continue
    return None


class CauchyCoder:
    """Systematic Cauchy coding for one k+m scheme. A coder is thread-safe.

    The caller must ensure that all buffers are contiguous and correctly sized, because the C code
    does not check.
    """

    def __init__(self, library: IsalLibrary, k: int, m: int) -> None:
        """Build the coding tables. `k` must be at least 2 and `m` at least 1."""
        self._library = library
        self._ffi = library.ffi
        self._k = k
        self._m = m
        self._matrix: Any = self._ffi.new("unsigned char[]", (k + m) * k)
        library.generate_matrix(self._matrix, k + m, k)
        self._parity_tables = self._build_coding_tables(self._matrix + k * k, m)
        self._rebuild_tables = lru_cache(maxsize=_CACHED_LOSS_PATTERNS_MAX)(
            self._make_rebuild_tables
        )
        self._pointers = self._ffi.typeof(f"unsigned char *[{k}]")
        self._parity_pointers = self._ffi.typeof(f"unsigned char *[{m}]")

    def encode_slices(
        self, stripe: Buffer, fragment_size_bytes: int, parity: Sequence[bytearray | memoryview]
    ) -> None:
        """Compute the parity of k fragments that are stored back to back in `stripe`."""
        ffi = self._ffi
        source = ffi.from_buffer(stripe)
        first = ffi.cast("unsigned char *", source)
        data = ffi.new(self._pointers, [first + i * fragment_size_bytes for i in range(self._k)])
        targets = [ffi.from_buffer("unsigned char[]", part, True) for part in parity]
        self._library.encode_data(
            fragment_size_bytes,
            self._k,
            self._m,
            self._parity_tables,
            data,
            ffi.new(self._parity_pointers, targets),
        )

    def encode_fragments(
        self, fragments: Sequence[Buffer], parity: Sequence[bytearray | memoryview]
    ) -> None:
        self._multiply_by_tables(self._parity_tables, fragments, parity)

    def rebuild(
        self,
        survivors: tuple[int, ...],
        fragments: Sequence[Buffer],
        wanted: tuple[int, ...],
        rebuilt: Sequence[bytearray | memoryview],
    ) -> None:
        """Compute the `wanted` fragments from k `fragments` whose indexes are `survivors`."""
        self._multiply_by_tables(self._rebuild_tables(survivors, wanted), fragments, rebuilt)

    def _multiply_by_tables(
        self, tables: Any, sources: Sequence[Buffer], targets: Sequence[bytearray | memoryview]
    ) -> None:
        """Multiply `sources` by the tables into `targets`, keeping all buffers pinned."""
        ffi = self._ffi
        read = [ffi.from_buffer("unsigned char[]", part) for part in sources]
        written = [ffi.from_buffer("unsigned char[]", part, True) for part in targets]
        self._library.encode_data(
            len(read[0]),
            len(read),
            len(written),
            tables,
            ffi.new("unsigned char *[]", read),
            ffi.new("unsigned char *[]", written),
        )

    def _build_coding_tables(self, rows: Any, count: int) -> Any:
        tables = self._ffi.new("unsigned char[]", _TABLE_SIZE_BYTES * self._k * count)
        self._library.init_tables(self._k, count, rows, tables)
        return tables

    def _make_rebuild_tables(self, survivors: tuple[int, ...], wanted: tuple[int, ...]) -> Any:
        """Build decoding tables: the wanted rows times the inverse of the survivors' rows."""
        ffi, k, library = self._ffi, self._k, self._library
        square = ffi.new("unsigned char[]", k * k)
        for position, index in enumerate(survivors):
            ffi.memmove(square + position * k, self._matrix + index * k, k)
        inverse = ffi.new("unsigned char[]", k * k)
        singular = library.invert_matrix(square, inverse, k)
        assert singular == 0, "every square submatrix of a Cauchy matrix is invertible"
        rows = ffi.new("unsigned char[]", len(wanted) * k)
        for position, index in enumerate(wanted):
            for column in range(k):
                value = 0
                for i in range(k):
                    value ^= library.multiply(self._matrix[index * k + i], inverse[i * k + column])
                rows[position * k + column] = value
        return self._build_coding_tables(rows, len(wanted))
