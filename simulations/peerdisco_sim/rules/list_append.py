"""Decides whether a history of list appends and reads is linearizable.

Because all appended values are unique, the answer is exact and needs no search. Pure: it does no
I/O and reads no clock.

Since every value is appended once, the final list gives the order in which all appends took effect,
and the values of a read give its position in that order. A history is therefore linearizable if and
only if the positions agree with real time. Values are in order of age, oldest first.

For example, if the final list is `[a, b]`, a read that returned `[a]` lies between the two appends.
If that read began after the append of `b` was acknowledged, the history is not linearizable.
"""

import heapq
from collections.abc import Sequence
from dataclasses import dataclass

from peerdisco_sim.rules.linearizability import NEVER


@dataclass(frozen=True, slots=True)
class Append:
    """An append of one or more values, which must take effect atomically.

    Attributes:
        call: When the append was sent.
        end: When the append was acknowledged; NEVER when its outcome is unknown.
        seen: The list in the response, up to these values; None if the response had none.
    """

    call: float
    end: float
    values: tuple[str, ...]
    process: str = ""
    seen: tuple[str, ...] | None = None


@dataclass(frozen=True, slots=True)
class Read:
    """A read of the list, with its start and end times and the values that it returned."""

    call: float
    end: float
    values: tuple[str, ...]
    process: str = ""


def judge(appends: Sequence[Append], reads: Sequence[Read], final: Sequence[str]) -> list[str]:
    """List a history's anomalies, most informative first. Returns [] if it is linearizable.

    `appends` are all attempted appends, `reads` those that got a response, and `final` is the list
    after the last operation.
    """
    with_list = [append for append in appends if append.seen is not None]
    reads = [*reads, *(Read(a.call, a.end, a.seen or (), a.process) for a in with_list)]
    places = {value: place for place, value in enumerate(final)}
    tried = [value for append in appends for value in append.values]
    assert len(dict.fromkeys(tried)) == len(tried), "values must be unique"
    wrong = []
    if len(places) != len(final):
        doubled = [v for place, v in enumerate(final) if places[v] != place]
        wrong.append(f"applied twice: {doubled[:3]}")
    lost = [a for a in appends if a.end != NEVER and a.values[0] not in places]
    if lost:
        wrong.append(f"acknowledged and lost: {[a.values[0] for a in lost[:3]]} of {len(lost)}")
    if unseen := [a for a in with_list if a.values[-1] not in (a.seen or ())]:
        wrong.append(f"acknowledged without being there: {unseen[0].values[:3]}")
    known = dict.fromkeys(tried)
    phantoms = [value for value in final if value not in known]
    if phantoms:
        wrong.append(f"never appended: {phantoms[:3]}")
    reordered = [read for read in reads if tuple(final[: len(read.values)]) != read.values]
    if reordered:
        wrong.append(f"a read saw another order: {_difference(reordered[0], final)}")
    return (
        wrong
        or _find_torn_appends(appends, reads, final, places)
        or _find_time_conflicts(appends, reads, places)
    )


def _find_torn_appends(
    appends: Sequence[Append], reads: Sequence[Read], final: Sequence[str], places: dict[str, int]
) -> list[str]:
    """Describe an append of several values that was not atomic, or return []."""
    inside: dict[int, Append] = {}
    for append in appends:
        there = [value for value in append.values if value in places]
        if not there:
            continue
        first = places.get(append.values[0], -1)
        if first < 0 or tuple(final[first : first + len(append.values)]) != append.values:
            return [f"an append was split: {append.values[:3]}"]
        inside.update(dict.fromkeys(range(first + 1, first + len(append.values)), append))
    for read in reads:
        if len(read.values) in inside:
            return [f"a read saw a part of {inside[len(read.values)].values[:3]}"]
    return []


def _find_time_conflicts(
    appends: Sequence[Append], reads: Sequence[Read], places: dict[str, int]
) -> list[str]:
    """Describe a pair of operations whose order in the list contradicts real time, or return [].

    An append after n values has position 2n + 1, and a read of n values has position 2n. An
    operation that ended before another began must not have a later position.
    """
    operations: list[tuple[float, float, int, Append | Read]] = [
        (a.call, a.end, 2 * places[a.values[0]] + 1, a) for a in appends if a.values[0] in places
    ]
    operations += [(r.call, r.end, 2 * len(r.values), r) for r in reads]
    operations.sort(key=lambda entry: (entry[0], entry[1], entry[2]))
    running: list[tuple[float, int, int]] = []
    latest = -1
    last: Append | Read | None = None
    for number, (call, end, place, operation) in enumerate(operations):
        while running and running[0][0] < call:
            _, ended, index = heapq.heappop(running)
            if ended > latest:
                latest = ended
                last = operations[index][3]
        if place < latest and last is not None:
            return [f"{_describe(operation)} came after {_describe(last)} ended, but is before it"]
        heapq.heappush(running, (end, place, number))
    return []


def _difference(read: Read, final: Sequence[str]) -> str:
    for place, value in enumerate(read.values):
        expected = final[place] if place < len(final) else "nothing"
        if value != expected:
            return f"{value} where {expected} stands in the end (t={read.end:.3f})"
    return "a prefix of itself"


def _describe(operation: Append | Read) -> str:
    if isinstance(operation, Append):
        return f"the append of {operation.values[0]} (t={operation.call:.3f}..{operation.end:.3f})"
    return f"a read of {len(operation.values)} (t={operation.call:.3f}..{operation.end:.3f})"
