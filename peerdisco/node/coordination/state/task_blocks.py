"""`TaskBlocks`: the encoded tasks of a job, a hundred at a time. Pure.

Encoding 100,000 tasks takes seconds. So a block is encoded when its last task has finished, and a
snapshot encodes only those that are in use or have changed since.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from peerdisco.node.coordination.state.tasks import JobTask, input_task
from peerdisco_common.codec import array_head, decode, encode

BLOCK_TASKS = 100


class TaskBlocks:
    """The encoded blocks of tasks by stage and number; a changed block awaits encoding."""

    def __init__(self) -> None:
        self._blocks: dict[tuple[int, int], bytes | None] = {}

    def __copy__(self) -> TaskBlocks:
        copied = TaskBlocks()
        copied._blocks = dict(self._blocks)
        return copied

    def forget_stages(self, first: int) -> None:
        self._blocks = {key: block for key, block in self._blocks.items() if key[0] < first}

    def changed(self, stage: int, task: int) -> None:
        """Mark the block of a changed task to be encoded again."""
        self._blocks[stage, task // BLOCK_TASKS] = None

    def grows(self, stage: int, task: int) -> None:
        """Note new tasks from this number on; the first of them may extend an existing block."""
        if (stage, task // BLOCK_TASKS) in self._blocks:
            self.changed(stage, task)

    def finished(self, stage: int, task: int, tasks: Sequence[JobTask]) -> None:
        """Encode the block of a finished task, if all its tasks are done now."""
        block = task // BLOCK_TASKS
        start = block * BLOCK_TASKS
        # From the end, since tasks finish roughly in order.
        if all(one.done for one in reversed(tasks[start : start + BLOCK_TASKS])):
            self._blocks[stage, block] = _encoded(tasks, start)

    def encode(self, stage: int, tasks: Sequence[JobTask], *, of_inputs: bool) -> Iterator[bytes]:
        """Encode the array of a stage's blocks, a piece for each.

        With `of_inputs` its tasks follow from the inputs: a block that never changed is empty.
        """
        starts = range(0, len(tasks), BLOCK_TASKS)
        yield array_head(len(starts))
        for start in starts:
            block = self._blocks.get((stage, start // BLOCK_TASKS), b"" if of_inputs else None)
            yield encode(_encoded(tasks, start) if block is None else block)

    def decode(self, stage: int, blocks: Sequence[bytes], inputs: int) -> Iterator[JobTask]:
        """The tasks of a stage; `inputs` is how many the job has. Raises BadMessage."""
        for number, block in enumerate(blocks):
            if block:
                self._blocks[stage, number] = block
                yield from decode(block, tuple[JobTask, ...])
            else:
                start = number * BLOCK_TASKS
                yield from map(input_task, range(start, min(start + BLOCK_TASKS, inputs)))


def _encoded(tasks: Sequence[JobTask], start: int) -> bytes:
    return encode(tuple(tasks[start : start + BLOCK_TASKS]))
