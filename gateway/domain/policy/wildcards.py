"""Wildcard patterns with policy variables (`*`, `?`, `${name}`), matched in linear time.

Source: IAM User Guide, "Policy elements: variables and tags" and "Wildcards".
"""

import re
from collections.abc import Callable, Iterable, Iterator
from typing import Final

import msgspec

VariableLookup = Callable[[str], str | None]
"""Returns the single value of a policy variable, given its normalized name, or None."""

_VARIABLE: Final = re.compile(r"\$\{([^{}]{1,256})\}")
_ESCAPABLE_CHARACTERS: Final = frozenset({"*", "?", "$"})


def normalize_condition_key(name: str) -> str:
    """Normalize a condition key to lower case, except for a tag key or provider path after "/"."""
    service, slash, rest = name.partition("/")
    return service.lower() + slash + rest


def resolve_no_variables(name: str) -> None:
    """Return None for every policy variable, to match patterns outside of any request."""


class Glob:
    """A wildcard pattern without variables.

    The segments between stars are matched from left to right without backtracking, so no pattern
    can make matching slow.
    """

    __slots__ = ("_first", "_last", "_middle", "_only")

    def __init__(self, tokens: tuple[Token, ...]) -> None:
        segments: list[list[Token]] = [[]]
        for token in tokens:
            if token is ANY_TEXT:
                segments.append([])
            else:
                segments[-1].append(token)
        compiled = [_compile_segment(each) for each in segments]
        self._only = compiled[0] if len(compiled) == 1 else None
        self._first, self._last = compiled[0], compiled[-1]
        self._middle = tuple(each for each in compiled[1:-1] if each[1])

    def matches(self, text: str) -> bool:
        if self._only is not None:
            return self._only[0].fullmatch(text) is not None
        start = self._first[0].match(text)
        if start is None:
            return False
        position = start.end()
        for pattern, _ in self._middle:
            found = pattern.search(text, position)
            if found is None:
                return False
            position = found.end()
        tail = len(text) - self._last[1]
        return tail >= position and self._last[0].match(text, tail) is not None


class Variable(msgspec.Struct, frozen=True):
    """A `${name}` policy variable, with the default to use if the request has no value for it."""

    name: str
    default: str | None


class _Wildcard:
    """A `*` or `?` wildcard token, as distinct from the same character as a literal."""


ANY_TEXT: Final = _Wildcard()
ONE_CHARACTER: Final = _Wildcard()
Token = str | Variable | _Wildcard


def _compile_segment(tokens: list[Token]) -> tuple[re.Pattern[str], int]:
    """Compile a segment without stars into a regular expression, and return it with its length."""
    text, length = "", 0
    for token in tokens:
        if isinstance(token, str):
            text += re.escape(token)
            length += len(token)
        else:
            text += "."
            length += 1
    return re.compile(text, re.DOTALL), length


class Pattern:
    """A policy string that may contain wildcards and variables. `text` is the original string."""

    __slots__ = ("_glob", "_ignore_case", "_tokens", "text")

    def __init__(
        self, text: str, *, variables: bool, wildcards: bool = True, ignore_case: bool = False
    ) -> None:
        self.text = text
        self._ignore_case = ignore_case
        self._tokens = _tokenize(text, variables=variables, wildcards=wildcards, fold=ignore_case)
        fixed = not any(isinstance(token, Variable) for token in self._tokens)
        self._glob = Glob(self._tokens) if fixed else None

    def matches(self, text: str, lookup: VariableLookup) -> bool:
        """Return whether the text matches. A variable without a value or default never matches."""
        if self._ignore_case:
            text = text.lower()
        if self._glob is not None:
            return self._glob.matches(text)
        tokens: list[Token] = []
        for token in self._tokens:
            if isinstance(token, Variable):
                value = lookup(token.name)
                if value is None:
                    value = token.default
                if value is None:
                    return False
                token = value.lower() if self._ignore_case else value
            tokens.append(token)
        return Glob(tuple(tokens)).matches(text)

    def literal_prefix(self, lookup: VariableLookup) -> tuple[str, bool]:
        """Return the text before the first wildcard, and whether there is a wildcard.

        Variables are substituted. The text is "" if one of them has no value.
        """
        text = ""
        for token in self._tokens:
            if isinstance(token, _Wildcard):
                return text, True
            value = lookup(token.name) or token.default if isinstance(token, Variable) else token
            if value is None:
                return "", False
            text += value
        return text, False

    @property
    def required_variables(self) -> list[str]:
        """The names of the variables that have no default."""
        return [
            each.name
            for each in self._tokens
            if isinstance(each, Variable) and each.default is None
        ]

    @property
    def is_literal(self) -> bool:
        """Whether the pattern has no wildcards and no variables."""
        return all(isinstance(token, str) for token in self._tokens)


class PatternSet:
    """Patterns that ignore case and have no variables, such as the actions of a statement.

    Literal patterns are looked up in a set, so a long list matches as fast as a short one.
    """

    __slots__ = ("_literals", "_patterns", "_wildcards")

    def __init__(self, patterns: Iterable[Pattern]) -> None:
        self._patterns = tuple(patterns)
        self._literals = frozenset(each.text.lower() for each in self._patterns if each.is_literal)
        self._wildcards = tuple(each for each in self._patterns if not each.is_literal)

    def __iter__(self) -> Iterator[Pattern]:
        return iter(self._patterns)

    def matches(self, text: str) -> bool:
        """Return whether any of the patterns matches the text."""
        if text.lower() in self._literals:
            return True
        for pattern in self._wildcards:  # noqa: SIM110 - faster than any() with a generator
            if pattern.matches(text, resolve_no_variables):
                return True
        return False


def _tokenize(text: str, *, variables: bool, wildcards: bool, fold: bool) -> tuple[Token, ...]:
    tokens: list[Token] = []
    position = 0
    for found in _VARIABLE.finditer(text) if variables else ():
        _tokenize_text(text[position : found.start()], tokens, wildcards=wildcards, fold=fold)
        tokens.append(_parse_variable(found[1]))
        position = found.end()
    _tokenize_text(text[position:], tokens, wildcards=wildcards, fold=fold)
    return tuple(tokens)


def _parse_variable(inside: str) -> Token:
    if inside in _ESCAPABLE_CHARACTERS:
        return inside
    name, comma, default = inside.partition(",")
    default = default.strip()
    if comma and len(default) >= 2 and default[0] == default[-1] == "'":
        return Variable(normalize_condition_key(name.strip()), default[1:-1])
    return Variable(normalize_condition_key(name.strip()), None)


def _tokenize_text(text: str, tokens: list[Token], *, wildcards: bool, fold: bool) -> None:
    if fold:
        text = text.lower()
    if not wildcards:
        if text:
            tokens.append(text)
        return
    for piece in re.split(r"([*?])", text):
        if piece == "*":
            tokens.append(ANY_TEXT)
        elif piece == "?":
            tokens.append(ONE_CHARACTER)
        elif piece:
            tokens.append(piece)
