"""Points the AWS_* variables at the sandbox only for the tests and fixtures that use it."""

import contextlib
import os
from collections.abc import Callable, Generator, Iterator, Mapping
from functools import partial
from typing import Any

import pytest

from pytest_ostraka.variables import replace_boto3_session, set_environment

_BuildChanges = Callable[[Mapping[str, str]], Mapping[str, str | None]]


class PerTestEnvironment:
    """The hooks of `ostraka_variables = test`.

    A fixture that outlives a test may also serve other tests. It therefore sees the sandbox's
    variables only if it depends on `ostraka` itself, whichever test sets it up or tears it down.
    """

    def __init__(self) -> None:
        self._build_changes: _BuildChanges | None = None
        self._dependent_fixtures = {"ostraka"}
        self._is_used_by_test = False
        self._changes: dict[str, str | None] = {}
        self._earlier: dict[str, str] = {}
        self._earlier_session: object = None

    @contextlib.contextmanager
    def use_sandbox(self, build_changes: _BuildChanges) -> Iterator[None]:
        self._build_changes = build_changes
        try:
            yield
        finally:
            self._switch(is_on=False)
            self._build_changes = None

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_protocol(self, item: pytest.Item) -> Generator[None, object, object]:
        self._is_used_by_test = "ostraka" in getattr(item, "fixturenames", ())
        self._switch(is_on=self._is_used_by_test)
        try:
            return (yield)
        finally:
            self._switch(is_on=False)

    @pytest.hookimpl(wrapper=True)
    def pytest_fixture_setup(
        self, fixturedef: "pytest.FixtureDef[Any]", request: pytest.FixtureRequest
    ) -> Generator[None, object, object]:
        is_dependent = not self._dependent_fixtures.isdisjoint(fixturedef.argnames)
        if is_dependent or fixturedef.argname == "ostraka":
            self._dependent_fixtures.add(fixturedef.argname)
            self._is_used_by_test = True  # the test may have called `getfixturevalue`
        else:  # another module's fixture may have the same name
            self._dependent_fixtures.discard(fixturedef.argname)
        is_shared = fixturedef.scope != "function"
        self._switch(is_on=is_dependent if is_shared else self._is_used_by_test)
        before = dict(os.environ)
        try:
            return (yield)
        finally:
            if is_shared:  # the newest finalizer runs first, before the fixture's own teardown
                request.addfinalizer(partial(self._switch, is_on=is_dependent))
            elif self._changes and not is_dependent:
                self._overrule_changes(before)
            self._switch(is_on=self._is_used_by_test)

    def _overrule_changes(self, before: Mapping[str, str]) -> None:
        """Replace the dummy keys and tokens that a fixture has set, as is usual with moto."""
        assert self._build_changes is not None
        wanted = self._changes = {**self._build_changes(os.environ), **self._changes}
        set_environment({n: v for n, v in wanted.items() if os.environ.get(n) != before.get(n)})

    def _switch(self, *, is_on: bool) -> None:
        if is_on and not self._changes and self._build_changes is not None:
            self._earlier, self._earlier_session = dict(os.environ), replace_boto3_session(None)
            self._changes = dict(self._build_changes(os.environ))
            set_environment(self._changes)
        elif not is_on and self._changes:
            # Any other value comes from the tests, for example from undoing an older patch.
            intact = [n for n, value in self._changes.items() if os.environ.get(n) == value]
            set_environment({name: self._earlier.get(name) for name in intact})
            replace_boto3_session(self._earlier_session)
            self._changes = {}
