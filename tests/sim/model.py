"""A linearizability checker for S3 keys, and the history of operations that it checks.

A value is identified by its ETag. Every body is written only once, so an ETag identifies the write
that a read observed.
"""

from dataclasses import dataclass, field

FOREVER = float("inf")


class Wrong(AssertionError):
    """The store violated one of its guarantees."""


@dataclass(eq=False, slots=True)
class Act:
    """The effect of one request on one key.

    `kind` is "write", "read" or "delete". `value` is the ETag that was written or read, or None if
    the key was absent. If the value is not known exactly, `choices` lists the candidates.

    An operation that `is_uncertain` may take effect at any time after its call, or never.
    `precondition` is "*" if the key must be absent, or else the required ETag. `is_rejected` means
    that the precondition failed.
    """

    key: str
    kind: str
    called: float
    value: str | None = None
    returned: float = FOREVER
    unsure: bool = False
    needs: str = ""
    refused: bool = False
    choices: tuple[str, ...] = ()
    said: str = ""

    def after(self, state: str | None) -> list[str | None]:
        """Return the states that can follow `state`, or [] if this operation is impossible in
        it.
        """
        if self.kind == "read":
            return [state] if state == self.value or state in self.choices else []
        holds = not self.needs or (state is None if self.needs == "*" else state == self.needs)
        if self.refused:
            return [] if holds else [state]
        if not holds:
            return []
        if self.kind == "end":
            return [None]
        return list(self.choices) if self.choices else [self.value]

    def __str__(self) -> str:
        end = "…" if self.returned == FOREVER else f"{self.returned:.4f}"
        word = f"{self.kind} {self.value or '-'}"
        if self.needs:
            word += f" if {self.needs}" + (" REFUSED" if self.refused else "")
        return f"{self.called:.4f}–{end} {self.key} {word}{' (unsure)' if self.unsure else ''} {self.said}"


@dataclass
class History:
    """All operations of a run, in the order in which they were called."""

    acts: list[Act] = field(default_factory=list)

    def of_key(self, key: str) -> list[Act]:
        return [act for act in self.acts if act.key == key]

    @property
    def keys(self) -> list[str]:
        return sorted({act.key for act in self.acts})


class TooHard(Exception):
    """The search for a valid order exceeded its step limit."""


def linearize(acts: list[Act], *, steps_max: int = 400_000) -> list[Act] | None:
    """Return an order of the operations that is valid for a register and respects real time.

    Return None if there is no such order. The search is depth-first over sets of already ordered
    operations (Wing and Gong), and skips states that it has visited.
    """
    acts = sorted(acts, key=lambda act: act.called)
    everything = 0
    for number, act in enumerate(acts):
        if not act.unsure:
            everything |= 1 << number
    seen: set[tuple[int, str | None]] = set()
    order: list[int] = []
    stack: list[tuple[int, str | None, list[tuple[int, str | None]]]] = []

    def candidates(placed: int, state: str | None) -> list[tuple[int, str | None]]:
        """Return the operations that can come next, with their resulting states, certain ones
        first.

        An operation can come next if it was called before any unordered operation returned. Among
        equivalent uncertain operations only the first is tried, since it fits wherever the others
        do.
        """
        bound = FOREVER
        alike: set[tuple[str, str | None, str, tuple[str, ...]]] = set()
        sure: list[tuple[int, str | None]] = []
        unsure: list[tuple[int, str | None]] = []
        for number, act in enumerate(acts):
            if act.called > bound:
                break
            if placed >> number & 1:
                continue
            bound = min(bound, act.returned)
            if act.unsure:
                signature = (act.kind, act.value, act.needs, act.choices)
                if signature in alike:
                    continue
                alike.add(signature)
            states = act.after(state)
            looks = act.kind == "read" or act.refused
            if looks and states and not act.unsure and act.called <= bound:
                return [(number, state)]  # a read-only operation can always go first
            into = unsure if act.unsure else sure
            into += [(number, state_after) for state_after in states]
        return [c for c in sure + unsure if acts[c[0]].called <= bound]

    placed, state = 0, None
    stack.append((placed, state, candidates(placed, state)))
    steps = 0
    while stack:
        placed, state, left = stack[-1]
        if placed & everything == everything:
            return [acts[number] for number in order]
        if not left:
            stack.pop()
            if order:
                order.pop()
            continue
        number, state_after = left.pop(0)
        then = placed | 1 << number
        if (then, state_after) in seen:
            continue
        seen.add((then, state_after))
        steps += 1
        if steps > steps_max:
            raise TooHard(f"{len(acts)} acts")
        order.append(number)
        stack.append((then, state_after, candidates(then, state_after)))
    return None
