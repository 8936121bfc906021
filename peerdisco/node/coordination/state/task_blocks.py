"""`TaskBlocks`: a cache of a job's encoded tasks, in blocks of 100. This module is pure.

Encoding 100,000 tasks for a snapshot takes seconds. A block is therefore encoded once, when its
last task finishes, and a snapshot only encodes the blocks that are unfinished or have changed
since.
"""

from collections.abc import Iterator, Sequence

from peerdisco.node.coordination.state.tasks import JobTask, make_input_task
from peerdisco_common.codec import array_head, decode, encode

BLOCK_TASKS = 100


class TaskBlocks:
    """A cache of a job's encoded tasks, in blocks, which speeds up snapshots.

    The key is (stage, block number). None marks a block whose tasks have changed.
    """

    def __init__(self) -> None:
        self._blocks: dict[tuple[int, int], bytes | None] = {}

    def __copy__(self) -> TaskBlocks:
        copied = TaskBlocks()
        copied._blocks = dict(self._blocks)
        return copied

    def discard_stages(self, first: int) -> None:
        self._blocks = {key: block for key, block in self._blocks.items() if key[0] < first}

    def invalidate(self, stage: int, task: int) -> None:
        """Invalidate the block that contains a modified task."""
        self._blocks[stage, task // BLOCK_TASKS] = None

    def on_tasks_added(self, stage: int, first_task: int) -> None:
        """Invalidate the cached block to which new tasks, from `first_task` on, are appended."""
        if (stage, first_task // BLOCK_TASKS) in self._blocks:
            self.invalidate(stage, first_task)

    def on_task_finished(self, stage: int, task: int, tasks: Sequence[JobTask]) -> None:
        """Encode and cache the block that contains a finished task, if the whole block is done."""
        block = task // BLOCK_TASKS
        start = block * BLOCK_TASKS
        # Tasks finish roughly in order, so checking from the end finds an unfinished one soonest.
        if all(other.done for other in reversed(tasks[start : start + BLOCK_TASKS])):
            self._blocks[stage, block] = _encode_block(tasks, start)

    def encode(
        self, stage: int, tasks: Sequence[JobTask], *, has_task_per_input: bool
    ) -> Iterator[bytes]:
        """Encode a stage's blocks as an array, yielding one piece per block.

        If the stage has one task per input, blocks that never changed are stored as empty, because
        `decode` can recreate them.
        """
        starts = range(0, len(tasks), BLOCK_TASKS)
        untouched = b"" if has_task_per_input else None
        yield array_head(len(starts))
        for start in starts:
            block = self._blocks.get((stage, start // BLOCK_TASKS), untouched)
            yield encode(_encode_block(tasks, start) if block is None else block)

    def decode(self, stage: int, blocks: Sequence[bytes], inputs: int) -> Iterator[JobTask]:
        """Decode a stage's tasks from their encoded blocks, and yield them.

        `inputs` is the number of the job's inputs. Raises BadMessage if a block is invalid.
        """
        for number, block in enumerate(blocks):
            if block:
                self._blocks[stage, number] = block
                yield from decode(block, tuple[JobTask, ...])
            else:
                start = number * BLOCK_TASKS
                yield from map(make_input_task, range(start, min(start + BLOCK_TASKS, inputs)))


def _encode_block(tasks: Sequence[JobTask], start: int) -> bytes:
    return encode(tuple(tasks[start : start + BLOCK_TASKS]))
