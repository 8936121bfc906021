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
measures their duration again. This module is pure, and is used by `core.py`.
"""

from __future__ import annotations

from collections.abc import Collection
from heapq import heappop, heappush
from typing import NamedTuple

from peerdisco.messages import (
    ErrorKind,
    Failed,
    Finished,
    Input,
    ItemBatch,
    Outcome,
    Resources,
    TaskError,
)
from peerdisco.node.coordination.state.log_events import InputsListed
from peerdisco.node.coordination.state.state import JobState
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
    """A range of items, within one block, that no batch covers.

    `size_max` limits the size of the batches that are cut from the range. 0 means no limit.
    """

    first: int
    items: int
    size_max: int = 0


class BatchCutter:
    """Chooses the batches of one job that maps over items.

    Attributes:
        trial_until: The time until which further batches wait for the trial batch, or None.
    """

    def __init__(self, draft: JobState) -> None:
        assert draft.items is not None
        self._draft, self._items = draft, draft.items
        limits = draft.spec.calls.get(0) if draft.spec else None
        self._concurrency = limits.concurrency if limits else 0
        self._items_per_call = max(1, limits.batch_size) if limits else 1
        self._gaps: list[_Gap] = []
        """The items that are in no batch yet. This is a heap, so results arrive roughly in order.
        """
        self._uncut = 0
        self._blocks_seen = 0
        self._backlog = 0
        """The number of unbatched items at the time when the latest block was added."""
        self._item_s: float | None = None
        self.trial_until: float | None = None
        self._slots: dict[str, int] = {}
        self._idle_since: float | None = None
        self._take_blocks(self._covered())

    def _covered(self) -> list[tuple[int, int]]:
        """Return the (first, count) ranges that existing tasks cover, in descending order."""
        tasks = self._draft.stages[0].tasks if self._draft.stages else []
        ranges = [
            (first, task.records_in if task.done else count)
            for number, task in enumerate(tasks)
            for first, count in (self._draft.item_range(number),)
        ]
        return sorted(ranges, reverse=True)

    def _take_blocks(self, covered: list[tuple[int, int]]) -> None:
        """Queue the items of blocks not seen before, except for the `covered` ranges."""
        items = self._items
        for number in range(self._blocks_seen, len(items.blocks)):
            start = items.starts[number]
            end = start + items.blocks[number].count
            while covered and covered[-1][0] < end:
                first, count = covered.pop()
                if count:
                    self._add(_Gap(start, first - start))
                    start = first + count
            self._add(_Gap(start, end - start))
            self._backlog = self._uncut
        self._blocks_seen = len(items.blocks)

    def _add(self, gap: _Gap) -> None:
        if gap.items:
            heappush(self._gaps, gap)
            self._uncut += self._work(gap)

    def _work(self, gap: _Gap) -> int:
        """Return the number of items to compute in a gap, which is 0 if its values are reused."""
        return 0 if self._items.is_taken(gap.first) else gap.items

    def has_slots(self, node: str, slots: int, need: Resources) -> None:
        """Record the largest number of attempts that a node has run and requested at once.

        Requests for tasks with other resource needs are ignored.
        """
        if need == self._draft.need(0):
            self._slots[node] = max(slots, self._slots.get(node, 0))

    def done(self, task: int, outcome: Outcome, able: Collection[str]) -> None:
        """Measure a task that has succeeded or was given up, and requeue its unfinished items."""
        first, count = self._draft.item_range(task)
        done = self._draft.task((0, task)).records_in
        is_measured = not self._items.is_taken(first)
        may_stop_early = self._concurrency or self._items_per_call > 1 or self._is_trial(task)
        # These batches are expected to stop early, so their remainder is not split up.
        if may_stop_early and isinstance(outcome, Finished):
            self._add(_Gap(first + done, count - done))
            count = done
        if done < count:
            # The batch ran out of time or was given up. Spread its remainder over many tasks, and
            # discard the estimate that produced it.
            pieces = max(PIECES_MIN, self._width(able))
            self._add(_Gap(first + done, count - done, -(-(count - done) // pieces)))
            self._item_s = None if is_measured else self._item_s
        elif is_measured and isinstance(outcome, Finished):
            self._item_s = max(outcome.work_s / count, ITEM_MIN_S)

    def next_event(self, able: Collection[str], now: float, wall: float) -> InputsListed | None:
        """Return the event that begins, extends or ends the list of batches, or None."""
        draft = self._draft
        if draft.inputs is None:
            return _listed((), wall, is_first=True)
        if not draft.stages or not draft.lacks_inputs:
            return None
        self._take_blocks([])
        stage = draft.stages[0]
        are_many = self._uncut >= MANY_ITEMS * self._width(able)
        if are_many and not (stage.tasks or self._concurrency):
            self.trial_until = now + TRIAL_S
            return _listed((self._cut(TRIAL_ITEMS),), wall)
        if self.trial_until is not None and now < self.trial_until and not stage.done:
            return None
        self.trial_until = None
        if self._gaps or stage.done < len(stage.tasks):
            self._idle_since = None
            batches: list[Input] = []
            wanted = min(1 + len(able) // NODES_PER_READY, READY_MAX) - len(draft.idle[0].untried)
            while self._gaps and len(batches) < wanted:
                batches.append(self._cut(self._size(self._width(able))))
            return _listed(tuple(batches), wall) if batches else None
        self._idle_since = now if self._idle_since is None else self._idle_since
        is_over = not self._items.is_open or now >= self._idle_since + IDLE_S
        return _listed((), wall, is_last=True) if is_over else None

    def batch(self, task: int) -> ItemBatch:
        """Return the items and the time limit for an attempt of a task."""
        assert self._draft.spec is not None
        slice_s = TRIAL_S if self._is_trial(task) else SLICE_FACTOR * self._batch_s
        if not self._concurrency and (timeout_s := self._draft.spec.options.timeout_s):
            slice_s = min(slice_s, timeout_s / 2)
        return self._items.batch(*self._draft.item_range(task), slice_s)

    def _is_trial(self, task: int) -> bool:
        first, count = self._draft.item_range(task)
        return task == 0 and count > 1 and not (self._concurrency or self._items.is_taken(first))

    def _cut(self, wanted: int) -> Input:
        """Remove a batch of about `wanted` items from the start of the earliest gap."""
        gap = heappop(self._gaps)
        size = min(wanted if self._work(gap) else gap.items, gap.items, gap.size_max or gap.items)
        # Round up to whole calls, unless the gap is being split to isolate a slow or crashing item.
        if not gap.size_max:
            size = min(size + -size % self._items_per_call, gap.items)
        self._uncut -= self._work(gap)
        self._add(gap._replace(first=gap.first + size, items=gap.items - size))
        return Input((), items=(gap.first, size))

    def _size(self, width: int) -> int:
        """Return the number of items for the next batch, if `width` tasks can run at once."""
        counts = self._draft.calls.get(0)
        if counts is not None and counts.has_paused_hosts:
            # A task cannot end while it has an item for a paused host. With small batches, such
            # tasks would soon occupy every process. A large batch can continue with the items for
            # other hosts.
            return max(1, -(-self._backlog // width))
        if self._concurrency:
            return self._overlapping_size(width)
        if self._item_s is None:
            return 1
        assert self._draft.spec is not None
        batch_s = self._batch_s
        if timeout_s := self._draft.spec.options.timeout_s:
            batch_s = min(batch_s, timeout_s / 2 / SLICE_FACTOR)
        guided = max(self._uncut / (2 * width), BATCH_MIN_S / self._item_s)
        # Leave some items for every slot, because new items may take much longer than the measured
        # ones.
        share = -(-self._backlog // width)
        return max(1, int(min(batch_s / self._item_s, guided, share)))

    def _overlapping_size(self, width: int) -> int:
        """Return the batch size for calls with a `concurrency`."""
        in_flight = -(-self._concurrency // width) * self._items_per_call
        timed = self._batch_s / self._item_s if self._item_s else 0
        wanted = max(ROUNDS_MIN * in_flight, min(timed, self._uncut / width))
        return max(1, min(int(wanted), -(-self._backlog // width)))

    @property
    def _batch_s(self) -> float:
        """The target duration of a batch, which doubles after every DOUBLING_TASKS tasks."""
        # No batch spans two blocks, so one task per block is unavoidable and is not counted. An
        # open job has few tasks, and its batches do not grow.
        tasks = len(self._draft.stages[0].tasks) - len(self._items.blocks)
        is_open = self._draft.spec is not None and self._draft.spec.is_open
        first_s = OVERLAPPING_S if self._concurrency else BATCH_S
        return first_s * 2.0 ** (0 if is_open else min(max(0, tasks) // DOUBLING_TASKS, 32))

    def _width(self, able: Collection[str]) -> int:
        """Estimate how many of the job's tasks can run at the same time."""
        assert self._draft.spec is not None
        slots = max(1, sum(self._slots.get(node) or 1 for node in able))
        return min(slots, self._draft.spec.options.max_cores or slots)


def checked_batch(outcome: Finished, count: int) -> Outcome:
    """Return a batch's outcome, or a failure if it is impossible for `count` items."""
    if len(outcome.outputs) == 1 and 0 < outcome.records_in <= count:
        return outcome
    found = f"{outcome.records_in} of {count} items in {len(outcome.outputs)} outputs"
    return Failed(TaskError(ErrorKind.NODE, f"the worker has reported {found}"))


def _listed(
    batches: tuple[Input, ...], wall: float, *, is_first: bool = False, is_last: bool = False
) -> InputsListed:
    return InputsListed(encode(batches), len(batches), (), is_first, is_last, wall)
