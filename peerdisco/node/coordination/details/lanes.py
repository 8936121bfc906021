"""`Lanes`: arranges a job's ended attempts on a timeline with a limited number of bars.

A *span* is one bar of the timeline, and a *lane* is a sequence of spans on one node that do not
overlap. If there are too many attempts to show, consecutive attempts of a stage are merged into one
span. This module is pure.
"""

import math
from bisect import bisect_right, insort
from collections.abc import Iterable, Iterator, Sequence
from functools import reduce
from itertools import batched, groupby
from operator import attrgetter

from msgspec.structs import replace

from peerdisco.node.coordination.details.messages import Span
from peerdisco.node.coordination.state.status_messages import AttemptState
from peerdisco_common.grouping import group_by

SPANS_MAX = 3000
"""The maximum number of spans across all nodes. It is exceeded if there are very many lanes."""

MERGE_LANES_ABOVE = 4500
"""A timeline with more spans than this, as with thousands of slots, is merged across lanes."""
SEVERITY = (
    AttemptState.DONE,
    AttemptState.STOPPED,
    AttemptState.RUNNING,
    AttemptState.LOST,
    AttemptState.FAILED,
)
"""The states of attempts, from the least to the most severe."""


class Lanes:
    """Arranges the bars (spans) of a job's timeline in rows (lanes) for each node.

    A node's rows are sorted by the time at which they end.
    """

    def __init__(self) -> None:
        self._lanes: dict[str, list[list[Span]]] = {}
        self._grain_s = 0.0
        """Consecutive spans are merged as long as the result is shorter than this."""

    def __iter__(self) -> Iterator[Span]:
        return (span for node in sorted(self._lanes) for lane in self._lanes[node] for span in lane)

    def add(self, spans: Iterable[Span], length_s: float) -> None:
        """Add bars to a timeline that is `length_s` seconds long.

        The caller must sort `spans` by end time.
        """
        for span in spans:
            lanes = self._lanes.setdefault(span.node, [])
            # Continue the lane that became free last, or start a new lane if none is free.
            free_lanes = bisect_right(lanes, span.since, key=_get_end)
            lane = lanes.pop(free_lanes - 1) if free_lanes else []
            self._append(lane, span)
            insort(lanes, lane, key=_get_end)
        all_lanes = [lane for lanes in self._lanes.values() for lane in lanes]
        if sum(map(len, all_lanes)) > SPANS_MAX:
            # Two consecutive spans that are not merged cover at least this much time, which limits
            # each lane to its share of SPANS_MAX.
            self._coarsen(all_lanes, 2 * length_s * len(all_lanes) / SPANS_MAX)

    def _coarsen(self, lanes: list[list[Span]], grain_s: float) -> None:
        # A grain that is only slightly larger would merge too few spans to be worth a pass.
        if grain_s <= 1.1 * self._grain_s:
            return
        self._grain_s = grain_s
        for lane in lanes:
            spans = list(lane)
            lane.clear()
            for span in spans:
                self._append(lane, span)

    def _append(self, lane: list[Span], span: Span) -> None:
        if lane and lane[-1].stage == span.stage and span.until - lane[-1].since < self._grain_s:
            lane[-1] = _merge_pair(lane[-1], span)
        else:
            lane.append(span)


def merge_across_lanes(spans: Iterable[Span]) -> Iterator[list[Span]]:
    """Yield each node's timeline bars, merging bars from different rows if there are too many.

    The nodes share a limit of SPANS_MAX bars. Only bars with the same stage and state are merged,
    so a node may exceed its share slightly.
    """
    by_node = group_by(spans, lambda span: span.node)
    for node_spans in by_node.values():
        step = math.ceil(len(node_spans) * len(by_node) / SPANS_MAX)
        node_spans.sort(key=attrgetter("stage", "state", "since"))
        yield [
            _merge_all(batch)
            for _, similar in groupby(node_spans, attrgetter("stage", "state"))
            for batch in batched(similar, step, strict=False)
        ]


def _merge_all(spans: Sequence[Span]) -> Span:
    return replace(reduce(_merge_pair, spans), until=max(span.until for span in spans))


def _get_end(lane: list[Span]) -> float:
    return lane[-1].until


def _merge_pair(first: Span, second: Span) -> Span:
    is_same_state = first.state is second.state
    return Span(
        node=first.node,
        since=first.since,
        until=second.until,
        stage=first.stage,
        task=first.task,
        state=first.state if is_same_state else max(first.state, second.state, key=SEVERITY.index),
        attempts=first.attempts + second.attempts,
        bad=first.bad + second.bad,
        reason=first.reason or second.reason,
        backup=first.backup or second.backup,
        retry=first.retry or second.retry,
        timing=first.timing.plus(second.timing) if first.timing else second.timing,
        records=first.records + second.records,
        reruns=first.reruns + second.reruns,
    )
