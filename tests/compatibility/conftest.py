"""The checkouts that the compatibility tests compare."""

import functools
from collections.abc import Callable

import pytest

from tests.compatibility.checkout import Checkout


@pytest.fixture(scope="session")
def current() -> Checkout:
    return Checkout()


@pytest.fixture(scope="session")
def release(tmp_path_factory: pytest.TempPathFactory) -> Callable[[str], Checkout]:
    """A function that returns the checkout of a commit."""
    directory = tmp_path_factory.mktemp("releases")
    return functools.cache(lambda commit: Checkout.of_release(commit, directory))
