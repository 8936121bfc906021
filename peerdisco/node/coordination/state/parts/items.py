"""`Items`: the replicated state of a job that calls a function on each of many items.

`peerdisco.map` creates such a job.

Each task processes a *batch*, which is a range of items. It may complete with results for only the
first items of its batch, or for none. The remaining items become new batches
(`scheduling/batches.py`). A task completes only once, and its result is a replicated blob, so each
item has exactly one result. This module is pure.
"""

import zlib
from bisect import bisect_right
from collections.abc import Sequence
from operator import attrgetter

import msgspec
from msgspec.structs import replace

from peerdisco.messages import Block
from peerdisco.node.coordination.state.status_messages import DoneBatch
from peerdisco.spec.messages.task_messages import ErrorKind, Finished, ItemBatch, TaskError
from peerdisco.spec.reports.error_groups import ErrorGroup, Failing
from peerdisco.spec.reports.warning_texts import FIRST_FAILED, FIRST_ITEMS

CRASHED_FEW = 20
"""A job fails once this many items have crashed, if they are most of the items so far."""
CRASHED_MAX = 1000
"""A job always fails once this many items have crashed, because its state stores their errors."""
TRACEBACK_CHARACTERS_MAX = 2000
OPEN_TASKS_MAX = 20_000
OPEN_BYTES_MAX = 8 << 20
"""A job accepts no more items once it has this many tasks, or bytes of blocks in its log."""


class Items(msgspec.Struct, array_like=True):
    """The items of a map job, and their results so far. An item is the arguments of one call.

    Attributes:
        starts: For each submitted block of items, the number of its first item.
        total: The number of items.
        logged_bytes: The approximate size of the blocks in the log.
        done: The finished batches, in the order in which they finished.
        crashed: The number of items that failed because their whole task failed.
    """

    is_open: bool
    blocks: list[Block] = []
    starts: list[int] = []
    total: int = 0
    logged_bytes: int = 0
    done: list[DoneBatch] = []
    crashed: int = 0

    def __copy__(self) -> Items:
        return replace(
            self, blocks=list(self.blocks), starts=list(self.starts), done=list(self.done)
        )

    def add(self, blocks: Sequence[Block]) -> None:
        for block in blocks:
            self.blocks.append(block)
            self.starts.append(self.total)
            self.total += block.count
            self.logged_bytes += len(block.data) + sum(map(len, block.urls))

    def extend(self, first: int, blocks: Sequence[Block], *, is_last: bool) -> None:
        """Append items to a job that still accepts them.

        The call is ignored unless `first` is the next item number.
        """
        if self.is_open and first == self.total:
            self.add(blocks)
            self.is_open = not is_last

    def is_full(self, tasks: int) -> bool:
        """Return True if a job with this many tasks is too large to accept more items."""
        return max(tasks, len(self.blocks)) >= OPEN_TASKS_MAX or self.logged_bytes >= OPEN_BYTES_MAX

    def make_batch(self, first: int, count: int, slice_s: float) -> ItemBatch:
        """Return a range of items in the form in which it is sent to a worker."""
        number = bisect_right(self.starts, first) - 1
        offset = first - self.starts[number]
        return ItemBatch(first, count, offset, slice_s, self.blocks[number])

    def is_reused(self, item: int) -> bool:
        """Return True if an item's result is reused from an earlier map.

        This is decided for the whole block in which the item was submitted.
        """
        block = self.blocks[bisect_right(self.starts, item) - 1]
        return block.taken == block.count

    def describe_reuse(self) -> str:
        """Return a message about the items that a resumed map reuses, or "" if there are none."""
        reused = sum(block.taken for block in self.blocks)
        if not reused:
            return ""
        return f"Resumed: {reused} of {self.total} items taken over, {self.total - reused} to run"

    def record_batch(self, first: int, outcome: Finished) -> None:
        """Record the results of a batch that starts at the item `first`."""
        output = outcome.outputs[0]
        self.done.append(
            DoneBatch(
                first=first,
                count=outcome.records_in,
                url=output.url,
                work_s=outcome.work_s,
                size=output.size,
                failed=outcome.failed_items,
                has_files=bool(outcome.side_results and outcome.side_results.files),
            )
        )

    def describe_first_failures(self, errors: Sequence[ErrorGroup]) -> str:
        """Return a warning if the job's first items all failed in the same way, or else ""."""
        if self.done[-1].first >= FIRST_ITEMS:
            return ""
        groups = [group for group in errors if group.failing is Failing.ITEM and group.examples]
        early_groups = [
            group
            for group in groups
            if any(example.number < FIRST_ITEMS for example in group.examples)
        ]
        # Later items may have finished first and become the examples.
        causes = early_groups or groups
        has_one_cause = len(causes) == 1 and causes[0].signature and causes[0].count >= FIRST_ITEMS
        if has_one_cause and sum(map(_count_early_failures, self.done)) == FIRST_ITEMS:
            return f"{FIRST_FAILED}: {causes[0].examples[0].message}"
        return ""

    def record_crash(self, item: int, error: TaskError, items_done: int) -> TaskError | None:
        """Record that an item has crashed its worker, and store the error as its result.

        Returns the error with which the job must fail if too many items have crashed, or else None.
        """
        shortened = replace(error, traceback=error.traceback[-TRACEBACK_CHARACTERS_MAX:])
        self.done.append(DoneBatch(first=item, count=1, error=shortened))
        self.crashed += 1
        have_most_crashed = self.crashed >= CRASHED_FEW and 2 * self.crashed > items_done
        if not have_most_crashed and self.crashed < CRASHED_MAX:
            return None
        message = (
            f"{self.crashed} of {items_done} items so far have lost their worker, so the others "
            f"are not run. The last error: {error.message}"
        )
        return replace(error, message=message)

    def list_results(self) -> tuple[tuple[str, ...], ...]:
        """Return the URLs of the results, in item order."""
        batches = sorted(self.done, key=attrgetter("first"))
        return tuple((batch.url,) for batch in batches if batch.url)


def can_item_cause(error: TaskError) -> bool:
    """Return True if a single item could have caused this task error.

    An item can crash its process, exceed the timeout or use too much memory.
    """
    return error.out_of_memory or (error.kind is ErrorKind.WORKER_LOST and not error.is_unloadable)


def _count_early_failures(batch: DoneBatch) -> int:
    """Count the failed items in a batch that are among the job's first `FIRST_ITEMS`."""
    if batch.first >= FIRST_ITEMS:
        return 0
    try:
        return zlib.decompressobj().decompress(batch.failed, FIRST_ITEMS - batch.first).count(1)
    except zlib.error:
        return 0
