"""`BatchCutter`: splits a running job's items into batches, sized by measured duration.

Each batch becomes one task. Batches contain a single item until the first task has finished. After
that, they are sized to take `BATCH_S`, and they shrink towards the end of the job so that all slots
finish together (guided self-scheduling, Polychronopoulos and Kuck, 1987).

A bad estimate costs little, because a task stops at its time limit and its remaining items are
split into many small batches. A batch whose worker is lost is split in the same way, until the item
that causes the crash is alone.

There are three special cases:

- A block whose values are all reused from an earlier map forms one batch, and is not measured.
- A job with very many items begins with a *trial*: one batch that briefly runs alone. If the items
  are quick, this saves one single-item task per slot. If they are slow, the job is so long that the
  delay does not matter.
- Calls with a `concurrency` overlap, so their batches are large from the start and run for longer.
  A task has fewer calls in flight while it waits for its last ones, which makes short batches
  inefficient.

Only the batches are recorded in the log. A new coordinator works out which items remain, and
measures their duration again. This module is pure.
"""

import math
from collections.abc import Collection
from heapq import heappop, heappush
from typing import NamedTuple

from peerdisco.messages import Input
from peerdisco.node.coordination.state.log_events import InputsListed
from peerdisco.node.coordination.state.messages import Heartbeat
from peerdisco.node.coordination.state.state import JobState
from peerdisco.spec.messages.task_messages import (
    ErrorKind,
    Failed,
    Finished,
    ItemBatch,
    Outcome,
    TaskError,
)
from peerdisco_common.codec import encode

BATCH_S = 1.0
"""The target duration of a batch. A task's overhead is about a hundredth of this."""
BATCH_MIN_S = 0.1
"""The shortest duration to which batches shrink at the end of a job."""
SLICE_FACTOR = 2
"""A task stops after this multiple of the time that its batch should take."""
DOUBLING_TASKS = 4000
"""The number of tasks after which batches double in length, which bounds the tasks of any job."""
PIECES_MIN = 16
"""The fewest batches into which the rest of an unfinished batch is cut."""
NODES_PER_READY = 4
READY_MAX = 64
"""The maximum number of batches that are created in advance and wait for a slot.

Nodes are offered work only while a task is waiting. One batch waits, plus one for every
NODES_PER_READY nodes. The number is small because the size of a waiting batch becomes outdated.
"""
MANY_ITEMS = 1000
"""A job begins with a trial if it has at least this many items per slot."""
TRIAL_ITEMS = 100
"""The number of items in a trial. One quick item would mostly measure process startup."""
TRIAL_S = 0.2
"""The time limit of a trial batch, and how long other batches wait for its measurement."""
OVERLAPPING_S = 5.0
"""The target duration of a batch of calls with a `concurrency`."""
ROUNDS_MIN = 4
"""With a `concurrency`, a batch aims for at least this many times the items in flight in a task."""
ITEM_MIN_S = 1e-8
IDLE_S = 30.0
"""An open job ends after it has been idle for this long, because its client may be gone."""


class _Gap(NamedTuple):
    """A range of a map's items (function calls) that are not in any batch yet.

    All items of the range were submitted in the same block.

    `size_max` limits the size of the batches that are cut from the range. 0 means no limit.
    """

    first: int
    items: int
    size_max: int = 0


class BatchCutter:
    """Groups the items (calls) of one map job into batches. Each batch becomes a task.

    Attributes:
        trial_until: A first small batch measures how long an item takes. No more batches are made
            until it finishes, or until this time. None if no such batch is awaited.
    """

    def __init__(self, draft: JobState) -> None:
        assert draft.items is not None
        self._draft = draft
        self._spec = draft.submitted_spec
        self._items = draft.items
        limits = draft.submitted_spec.calls.get(0)
        self._concurrency = limits.concurrency if limits else 0
        self._items_per_call = max(1, limits.batch_size) if limits else 1
        self._gaps: list[_Gap] = []
        """A heap of the items that are in no batch yet, so that results arrive roughly in order."""
        self._unbatched_items = 0
        """The number of items in `_gaps`, not counting those whose results are reused."""
        self._blocks_seen = 0
        self._backlog = 0
        """The number of unbatched items at the time when the latest block was added."""
        self._seconds_per_item: float | None = None
        self._slots: dict[str, int] = {}
        self._idle_since: float | None = None
        self.trial_until: float | None = None
        self._queue_new_blocks(self._list_covered_ranges())

    def _list_covered_ranges(self) -> list[tuple[int, int]]:
        """Return the (first, count) ranges of items that are already in tasks, last range first."""
        tasks = self._draft.stages[0].tasks if self._draft.stages else []
        ranges = []
        for number, task in enumerate(tasks):
            first, count = self._draft.item_range(number)
            # A finished task may have stopped before the end of its batch.
            ranges.append((first, task.records_in if task.done else count))
        return sorted(ranges, reverse=True)

    def _queue_new_blocks(self, covered: list[tuple[int, int]]) -> None:
        """Queue newly submitted items (calls) for batching, except for the `covered` ranges."""
        items = self._items
        for number in range(self._blocks_seen, len(items.blocks)):
            start = items.starts[number]
            end = start + items.blocks[number].count
            while covered and covered[-1][0] < end:
                first, count = covered.pop()
                if count:
                    self._add_gap(_Gap(start, first - start))
                    start = first + count
            self._add_gap(_Gap(start, end - start))
            self._backlog = self._unbatched_items
        self._blocks_seen = len(items.blocks)

    def _add_gap(self, gap: _Gap) -> None:
        if gap.items:
            heappush(self._gaps, gap)
            self._unbatched_items += self._count_items_to_run(gap)

    def _count_items_to_run(self, gap: _Gap) -> int:
        """Return how many items of a range must be computed, or 0 if its results are reused."""
        return 0 if self._items.is_reused(gap.first) else gap.items

    def estimate_uncut_batches(self) -> int:
        """Estimate how many more tasks the items that are in no batch yet will become."""
        if self._seconds_per_item is None:
            return self._unbatched_items
        batches = math.ceil(self._unbatched_items * self._seconds_per_item / BATCH_S)
        return min(batches, self._unbatched_items)

    def on_heartbeat(self, node: str, heartbeat: Heartbeat) -> None:
        """Learn from a heartbeat how many of the job's tasks the node can run at once.

        Requests for tasks that need other resources are ignored.
        """
        if heartbeat.need == self._draft.resources(0):
            slots = heartbeat.slots + len(heartbeat.running)
            self._slots[node] = max(slots, self._slots.get(node, 0))

    def on_task_done(self, task: int, outcome: Outcome, nodes: Collection[str]) -> None:
        """Update the batch size estimate after a task has ended, and requeue unfinished items.

        The task has either succeeded or failed permanently.

        `nodes` contains the nodes that can run the job.
        """
        first, count = self._draft.item_range(task)
        finished = self._draft.task((0, task)).records_in
        unfinished = count - finished
        is_measurable = not self._items.is_reused(first)
        may_stop_early = self._concurrency or self._items_per_call > 1 or self._is_trial(task)
        is_expected_stop = may_stop_early and isinstance(outcome, Finished)
        if unfinished > 0 and not is_expected_stop:
            # The batch ran out of time or was given up. Spread its remainder over many tasks, and
            # discard the estimate that produced it.
            pieces = max(PIECES_MIN, self._estimate_parallelism(nodes))
            self._add_gap(_Gap(first + finished, unfinished, math.ceil(unfinished / pieces)))
            if is_measurable:
                self._seconds_per_item = None
            return
        self._add_gap(_Gap(first + finished, unfinished))
        if is_measurable and isinstance(outcome, Finished):
            self._seconds_per_item = max(outcome.work_s / finished, ITEM_MIN_S)

    def next_event(self, nodes: Collection[str], now: float, wall: float) -> InputsListed | None:
        """Return the next log event that starts, extends or closes the job's list of batches.

        Returns None if no such event is due.

        `nodes` contains the nodes that can run the job.
        """
        draft = self._draft
        if draft.inputs is None:
            return _make_event((), wall, is_first=True)
        if not draft.stages or not draft.lacks_inputs:
            return None
        self._queue_new_blocks([])
        stage = draft.stages[0]
        has_many_items = self._unbatched_items >= MANY_ITEMS * self._estimate_parallelism(nodes)
        if has_many_items and not (stage.tasks or self._concurrency):
            self.trial_until = now + TRIAL_S
            return _make_event((self._cut(TRIAL_ITEMS),), wall)
        if self.trial_until is not None and now < self.trial_until and not stage.done:
            return None
        self.trial_until = None
        if self._gaps or stage.done < len(stage.tasks):
            self._idle_since = None
            batches = self._cut_ahead(nodes)
            return _make_event(batches, wall) if batches else None
        if self._idle_since is None:
            self._idle_since = now
        is_over = not self._items.is_open or now >= self._idle_since + IDLE_S
        return _make_event((), wall, is_last=True) if is_over else None

    def _cut_ahead(self, nodes: Collection[str]) -> tuple[Input, ...]:
        """Create batches until enough of them are waiting for a slot. See READY_MAX."""
        waiting = len(self._draft.idle[0].untried)
        wanted = min(1 + len(nodes) // NODES_PER_READY, READY_MAX) - waiting
        batches: list[Input] = []
        while self._gaps and len(batches) < wanted:
            batches.append(self._cut(self._choose_size(self._estimate_parallelism(nodes))))
        return tuple(batches)

    def make_batch(self, task: int) -> ItemBatch:
        """Return the items and the time limit for an attempt of a task."""
        slice_s = TRIAL_S if self._is_trial(task) else SLICE_FACTOR * self._batch_s
        timeout_s = self._spec.options.timeout_s
        if timeout_s and not self._concurrency:
            slice_s = min(slice_s, timeout_s / 2)
        first, count = self._draft.item_range(task)
        return self._items.make_batch(first, count, slice_s)

    def _is_trial(self, task: int) -> bool:
        first, count = self._draft.item_range(task)
        return task == 0 and count > 1 and not (self._concurrency or self._items.is_reused(first))

    def _cut(self, wanted: int) -> Input:
        """Take a batch of about `wanted` items from the first range of unbatched items."""
        gap = heappop(self._gaps)
        size = gap.items if self._items.is_reused(gap.first) else wanted
        if gap.size_max:  # The gap is being split to isolate a slow or crashing item.
            size = min(size, gap.size_max)
        else:  # Round up to whole calls.
            size += -size % self._items_per_call
        size = min(size, gap.items)
        self._unbatched_items -= self._count_items_to_run(gap)
        self._add_gap(gap._replace(first=gap.first + size, items=gap.items - size))
        return Input((), items=(gap.first, size))

    def _choose_size(self, parallelism: int) -> int:
        """Return the number of items for the next batch, if `parallelism` tasks can run at once."""
        items_per_slot = math.ceil(self._backlog / parallelism)
        counts = self._draft.calls.get(0)
        if counts is not None and counts.has_paused_hosts:
            # A task cannot end while it has an item for a paused host. With small batches, such
            # tasks would soon occupy every process. A large batch can continue with the items for
            # other hosts.
            return max(1, items_per_slot)
        if self._concurrency:
            return max(1, min(self._choose_overlapping_size(parallelism), items_per_slot))
        if self._seconds_per_item is None:
            return 1
        batch_s = self._batch_s
        if timeout_s := self._spec.options.timeout_s:
            batch_s = min(batch_s, timeout_s / 2 / SLICE_FACTOR)
        timed_size = batch_s / self._seconds_per_item
        smallest_size = BATCH_MIN_S / self._seconds_per_item
        guided_size = max(self._unbatched_items / (2 * parallelism), smallest_size)
        # Leave some items for every slot, because new items may take much longer than the measured
        # ones.
        return max(1, int(min(timed_size, guided_size, items_per_slot)))

    def _choose_overlapping_size(self, parallelism: int) -> int:
        """Return the batch size for a function that has the `concurrency` option.

        The calls of such a function overlap in time.
        """
        in_flight = math.ceil(self._concurrency / parallelism) * self._items_per_call
        timed_size = self._batch_s / self._seconds_per_item if self._seconds_per_item else 0
        even_size = self._unbatched_items / parallelism
        return int(max(ROUNDS_MIN * in_flight, min(timed_size, even_size)))

    @property
    def _batch_s(self) -> float:
        """The target duration of a batch, which doubles after every DOUBLING_TASKS tasks."""
        first_s = OVERLAPPING_S if self._concurrency else BATCH_S
        if self._spec.is_open:  # An open job has few tasks, so its batches need not grow.
            return first_s
        # No batch spans two blocks, so one task per block is unavoidable and is not counted.
        tasks = max(0, len(self._draft.stages[0].tasks) - len(self._items.blocks))
        return first_s * 2.0 ** min(tasks // DOUBLING_TASKS, 32)

    def _estimate_parallelism(self, nodes: Collection[str]) -> int:
        """Estimate how many of the job's tasks can run at the same time."""
        slots = max(1, sum(self._slots.get(node) or 1 for node in nodes))
        return min(slots, self._spec.options.max_cores or slots)


def validate_batch(outcome: Finished, count: int) -> Outcome:
    """Check that a batch's outcome matches its `count` items.

    Returns the outcome unchanged if it does, or else a failure.
    """
    if len(outcome.outputs) == 1 and 0 < outcome.records_in <= count:
        return outcome
    reported = f"{outcome.records_in} of {count} items in {len(outcome.outputs)} outputs"
    return Failed(TaskError(ErrorKind.NODE, f"the worker has reported {reported}"))


def _make_event(
    batches: tuple[Input, ...], wall: float, *, is_first: bool = False, is_last: bool = False
) -> InputsListed:
    return InputsListed(
        data=encode(batches),
        count=len(batches),
        nodes=(),
        is_first=is_first,
        is_last=is_last,
        at=wall,
    )
