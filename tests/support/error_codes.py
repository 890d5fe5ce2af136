"""Asserts on the codes of errors instead of their English text."""

from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from placement.errors import OperatorError


@contextmanager
def raises_code(kind: type[OperatorError], code: str, /, **values: int | str) -> Iterator[None]:
    """Expect an error with this code and at least these values."""
    with pytest.raises(kind) as raised:
        yield
    assert raised.value.code == code, str(raised.value)
    assert raised.value.values.items() >= values.items()
