"""A linearizability checker for S3 keys, and the history of operations that it checks.

A value is identified by its ETag. Every body is written only once, so an ETag identifies the write
that a read observed.
"""

from dataclasses import dataclass, field

FOREVER = float("inf")


class InvariantViolation(AssertionError):
    """The store violated one of its guarantees."""


@dataclass(eq=False, slots=True)
class KeyOperation:
    """The effect of one request on one key.

    `kind` is "write", "read" or "delete". `value` is the ETag that was written or read, or None if
    the key was absent. If the value is not known exactly, `choices` lists the candidates.

    An operation that `is_uncertain` may take effect at any time after its call, or never.
    `precondition` is "*" if the key must be absent, or else the required ETag. `is_rejected` means
    that the precondition failed.
    """

    key: str
    kind: str
    called_at: float
    value: str | None = None
    returned_at: float = FOREVER
    is_uncertain: bool = False
    precondition: str = ""
    is_rejected: bool = False
    choices: tuple[str, ...] = ()
    label: str = ""

    def next_states(self, state: str | None) -> list[str | None]:
        """Return the states that can follow `state`, or [] if this operation is impossible in
        it.
        """
        if self.kind == "read":
            return [state] if state == self.value or state in self.choices else []
        holds = not self.precondition or (
            state is None if self.precondition == "*" else state == self.precondition
        )
        if self.is_rejected:
            return [] if holds else [state]
        if not holds:
            return []
        if self.kind == "delete":
            return [None]
        return list(self.choices) if self.choices else [self.value]

    def __str__(self) -> str:
        end = "…" if self.returned_at == FOREVER else f"{self.returned_at:.4f}"
        word = f"{self.kind} {self.value or '-'}"
        if self.precondition:
            word += f" if {self.precondition}" + (" REFUSED" if self.is_rejected else "")
        return f"{self.called_at:.4f}–{end} {self.key} {word}{' (unsure)' if self.is_uncertain else ''} {self.label}"


@dataclass
class History:
    """All operations of a run, in the order in which they were called."""

    operations: list[KeyOperation] = field(default_factory=list)

    def of_key(self, key: str) -> list[KeyOperation]:
        return [operation for operation in self.operations if operation.key == key]

    @property
    def keys(self) -> list[str]:
        return sorted({operation.key for operation in self.operations})


class SearchLimitExceeded(Exception):
    """The search for a valid order exceeded its step limit."""


def linearize(
    operations: list[KeyOperation], *, steps_max: int = 400_000
) -> list[KeyOperation] | None:
    """Return an order of the operations that is valid for a register and respects real time.

    Return None if there is no such order. The search is depth-first over sets of already ordered
    operations (Wing and Gong), and skips states that it has visited.
    """
    operations = sorted(operations, key=lambda operation: operation.called_at)
    everything = 0
    for number, operation in enumerate(operations):
        if not operation.is_uncertain:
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
        certain: list[tuple[int, str | None]] = []
        uncertain: list[tuple[int, str | None]] = []
        for number, operation in enumerate(operations):
            if operation.called_at > bound:
                break
            if placed >> number & 1:
                continue
            bound = min(bound, operation.returned_at)
            if operation.is_uncertain:
                signature = (
                    operation.kind,
                    operation.value,
                    operation.precondition,
                    operation.choices,
                )
                if signature in alike:
                    continue
                alike.add(signature)
            states = operation.next_states(state)
            is_read_only = operation.kind == "read" or operation.is_rejected
            if (
                is_read_only
                and states
                and not operation.is_uncertain
                and operation.called_at <= bound
            ):
                return [(number, state)]  # a read-only operation can always go first
            into = uncertain if operation.is_uncertain else certain
            into += [(number, state_after) for state_after in states]
        return [c for c in certain + uncertain if operations[c[0]].called_at <= bound]

    placed, state = 0, None
    stack.append((placed, state, candidates(placed, state)))
    steps = 0
    while stack:
        placed, state, left = stack[-1]
        if placed & everything == everything:
            return [operations[number] for number in order]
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
            raise SearchLimitExceeded(f"{len(operations)} operations")
        order.append(number)
        stack.append((then, state_after, candidates(then, state_after)))
    return None
