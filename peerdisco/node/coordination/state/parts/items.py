"""`Items`: the replicated state of a job over items, such as that of `peerdisco.map`. Pure.

Each task has a *batch*, a range of items, as its input. It is done with the first items of these,
perhaps with none, and the others become new batches (`scheduling/batches.py`). Since a task is done
only once and its result is a blob, each item has exactly one result.
"""

from __future__ import annotations

import zlib
from bisect import bisect_right
from collections.abc import Sequence

import msgspec

from peerdisco.messages import (
    FIRST_FAILED,
    FIRST_ITEMS,
    Block,
    ErrorKind,
    Finished,
    ItemBatch,
    TaskError,
)
from peerdisco.node.coordination.state.messages import DoneBatch
from peerdisco.spec.error_groups import ErrorGroup, Failing

CRASHED_FEW = 20
"""A job ends when this many items have crashed their workers, and fewer than that have not."""
CRASHED_MAX = 1000
"""A job always ends when this many items have crashed, since its log holds their errors."""
TRACEBACK_CHARACTERS_MAX = 2000
OPEN_TASKS_MAX = 20_000
OPEN_BYTES_MAX = 8 << 20
"""A job with this many tasks, or bytes of blocks in its log, takes no further items."""


class Items(msgspec.Struct, array_like=True):
    """All items of a job, and the results so far.

    Attributes:
        starts: The number of each block's first item.
        total: How many items the job has.
        logged_bytes: About how much of the log the blocks take.
        done: The finished batches, in the order in which they ended.
        crashed: How many items have the error of their task as their result.
    """

    is_open: bool
    blocks: list[Block] = []
    starts: list[int] = []
    total: int = 0
    logged_bytes: int = 0
    done: list[DoneBatch] = []
    crashed: int = 0

    def __copy__(self) -> Items:
        lists = {name: list(getattr(self, name)) for name in ("blocks", "starts", "done")}
        return msgspec.structs.replace(self, **lists)

    def add(self, blocks: Sequence[Block]) -> None:
        for block in blocks:
            self.blocks.append(block)
            self.starts.append(self.total)
            self.total += block.count
            self.logged_bytes += len(block.data) + sum(map(len, block.urls))

    def extend(self, first: int, blocks: Sequence[Block], *, is_last: bool) -> None:
        """Add items to an open job, unless it has them already or lacks those before."""
        if self.is_open and first == self.total:
            self.add(blocks)
            self.is_open = not is_last

    def is_full(self, tasks: int) -> bool:
        """Whether a job with this many tasks is too large for further items."""
        return max(tasks, len(self.blocks)) >= OPEN_TASKS_MAX or self.logged_bytes >= OPEN_BYTES_MAX

    def batch(self, first: int, count: int, slice_s: float) -> ItemBatch:
        """A range of items as a worker needs it."""
        number = bisect_right(self.starts, first) - 1
        return ItemBatch(first, count, first - self.starts[number], slice_s, self.blocks[number])

    def is_taken(self, item: int) -> bool:
        """Whether the whole block of an item only copies the values of an earlier map."""
        block = self.blocks[bisect_right(self.starts, item) - 1]
        return block.taken == block.count

    def about_taken(self) -> str:
        """The event that says how many items a resumed map took over; empty for other maps."""
        taken = sum(block.taken for block in self.blocks)
        run = self.total - taken
        return f"Resumed: {taken} of {self.total} items taken over, {run} to run" if taken else ""

    def finish(self, first: int, outcome: Finished) -> None:
        """Add the results of a task."""
        output, count, failed = outcome.outputs[0], outcome.records_in, outcome.failed_items
        self.done.append(
            DoneBatch(first, count, output.url, None, outcome.work_s, output.size, failed)
        )

    def about_first_failures(self, errors: Sequence[ErrorGroup]) -> str:
        """A warning if, with the latest batch, all of the first items have failed alike."""
        if self.done[-1].first >= FIRST_ITEMS:
            return ""
        groups = [one for one in errors if one.failing is Failing.ITEM and one.examples]
        early = [one for one in groups if any(each.number < FIRST_ITEMS for each in one.examples)]
        ways = early or groups  # later items may have ended first, and become the examples
        is_one_way = len(ways) == 1 and ways[0].signature and ways[0].count >= FIRST_ITEMS
        if is_one_way and sum(map(_failed_early, self.done)) == FIRST_ITEMS:
            return f"{FIRST_FAILED}: {ways[0].examples[0].message}"
        return ""

    def crash(self, item: int, error: TaskError, items_done: int) -> TaskError | None:
        """Make an error the result of an item; return the job's error if too many crashed."""
        trace = error.traceback[-TRACEBACK_CHARACTERS_MAX:]
        self.done.append(DoneBatch(item, 1, error=msgspec.structs.replace(error, traceback=trace)))
        self.crashed += 1
        are_most = self.crashed >= CRASHED_FEW and 2 * self.crashed > items_done
        if not are_most and self.crashed < CRASHED_MAX:
            return None
        message = (
            f"{self.crashed} of {items_done} items so far have lost their worker, so the others "
            f"are not run. The last error: {error.message}"
        )
        return msgspec.structs.replace(error, message=message)

    def results(self) -> tuple[tuple[str, ...], ...]:
        """The URLs of the results, in the order of the items."""
        return tuple((one.url,) for one in sorted(self.done, key=lambda one: one.first) if one.url)


def may_be_of_item(error: TaskError) -> bool:
    """Whether a single item may cause such a failure: by a crash, its time or its memory."""
    return error.out_of_memory or (error.kind is ErrorKind.WORKER_LOST and not error.is_unloadable)


def _failed_early(batch: DoneBatch) -> int:
    """How many of the job's first items have failed in a batch."""
    if batch.first >= FIRST_ITEMS:
        return 0
    try:
        return zlib.decompressobj().decompress(batch.failed, FIRST_ITEMS - batch.first).count(1)
    except zlib.error:
        return 0
