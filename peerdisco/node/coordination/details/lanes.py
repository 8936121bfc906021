"""`Lanes`: the ended attempts of a job as the spans of a timeline, limited in number. Pure.

When the nodes ran too many attempts to show, consecutive ones of a stage are merged into one span.
"""

from __future__ import annotations

from bisect import bisect_right, insort
from collections.abc import Iterable, Iterator, Sequence
from functools import reduce
from itertools import groupby
from operator import attrgetter

from msgspec.structs import replace

from peerdisco.node.coordination.details.messages import Span
from peerdisco.node.coordination.state.messages import AttemptState

SPANS_MAX = 3000
"""The most spans of all nodes together, unless nodes have very many lanes."""

FOLDED_FROM = 4500
"""Above this many spans, as with thousands of slots, a timeline is `folded`."""
SEVERITY = (
    AttemptState.DONE,
    AttemptState.STOPPED,
    AttemptState.RUNNING,
    AttemptState.LOST,
    AttemptState.FAILED,
)
"""The states of attempts, the most severe last."""


class Lanes:
    """For each node, lanes of consecutive spans, sorted by the time at which they end."""

    def __init__(self) -> None:
        self._lanes: dict[str, list[list[Span]]] = {}
        self._grain_s = 0.0
        """Spans are merged up to this length."""

    def __iter__(self) -> Iterator[Span]:
        return (span for node in sorted(self._lanes) for lane in self._lanes[node] for span in lane)

    def add(self, spans: Iterable[Span], length_s: float) -> None:
        """Add spans, ideally sorted by their ends, to a timeline of `length_s` seconds."""
        for span in spans:
            lanes = self._lanes.setdefault(span.node, [])
            free = bisect_right(lanes, span.since, key=_end)
            lane = lanes.pop(free - 1) if free else []
            self._append(lane, span)
            insort(lanes, lane, key=_end)
        every = [lane for lanes in self._lanes.values() for lane in lanes]
        if sum(map(len, every)) > SPANS_MAX:
            # Two consecutive spans that stay apart cover at least this time, so no lane gets more
            # than its share of spans.
            self._coarsen(every, 2 * length_s * len(every) / SPANS_MAX)

    def _coarsen(self, lanes: list[list[Span]], grain_s: float) -> None:
        if grain_s <= 1.1 * self._grain_s:  # a grain that is barely larger would merge few spans
            return
        self._grain_s = grain_s
        for lane in lanes:
            spans, lane[:] = list(lane), []
            for span in spans:
                self._append(lane, span)

    def _append(self, lane: list[Span], span: Span) -> None:
        if lane and lane[-1].stage == span.stage and span.until - lane[-1].since < self._grain_s:
            lane[-1] = _joined(lane[-1], span)
        else:
            lane.append(span)


def folded(spans: Iterable[Span]) -> Iterator[list[Span]]:
    """Yield each node's spans, reduced to its share of SPANS_MAX by merging overlapping ones too.

    Only spans of the same stage and state are merged, so a node may have a few more.
    """
    nodes: dict[str, list[Span]] = {}
    for span in spans:
        nodes.setdefault(span.node, []).append(span)
    for own in nodes.values():
        size = -(-len(own) * len(nodes) // SPANS_MAX)
        own.sort(key=attrgetter("stage", "state", "since"))
        kinds = (list(kind) for _, kind in groupby(own, attrgetter("stage", "state")))
        yield [_union(kind[at : at + size]) for kind in kinds for at in range(0, len(kind), size)]


def _union(spans: Sequence[Span]) -> Span:
    return replace(reduce(_joined, spans), until=max(span.until for span in spans))


def _end(lane: list[Span]) -> float:
    return lane[-1].until


def _joined(first: Span, second: Span) -> Span:
    is_alike = first.state is second.state
    return Span(
        first.node,
        first.since,
        second.until,
        first.stage,
        first.task,
        first.state if is_alike else max(first.state, second.state, key=SEVERITY.index),
        first.attempts + second.attempts,
        first.bad + second.bad,
        first.reason or second.reason,
        first.backup or second.backup,
        first.retry or second.retry,
        first.timing.plus(second.timing) if first.timing else second.timing,
        first.records + second.records,
    )
