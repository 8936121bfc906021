"""`FailedInputs`: counts skipped inputs, and enforces `max_failed_inputs`. This module is pure."""

from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from peerdisco.messages import Input, JobSpec
from peerdisco.node.coordination.state.giving_up import explain_failed_inputs
from peerdisco.node.coordination.state.tasks import StageState
from peerdisco.spec.inputs.stage_inputs import HAND_OVER
from peerdisco.spec.messages.task_messages import TaskError


@dataclass(slots=True)
class FailedInputs:
    """The number of inputs that were skipped after permanent failures, and the latest error."""

    count: int = 0
    last_error: TaskError | None = None

    def add(self, error: TaskError) -> None:
        self.count += 1
        self.last_error = error

    def remove(self) -> None:
        """Stop counting one skipped input, because it will be tried again."""
        self.count -= 1

    def discard_stages(self, stages: Sequence[StageState], first: int) -> None:
        """Stop counting the inputs that the stage `first` and all later stages have skipped."""
        if first == 0:
            self.count = 0
        else:
            self.count -= sum(stage.skipped for stage in stages[first:])
        if not self.count:
            self.last_error = None

    def count_in_stage(self, stages: Sequence[StageState], number: int) -> int:
        """Return the number of inputs that one stage has skipped.

        The first stage has no counter, so its number is the total minus those of the later stages.
        """
        if number or not self.count:
            return stages[number].skipped
        return self.count - sum(stage.skipped for stage in stages)

    def find_error(
        self, spec: JobSpec, inputs: Sequence[Input], stages: Sequence[StageState]
    ) -> TaskError | None:
        """Return the job's error if too many inputs have failed, or else None.

        The limit is checked for all inputs together, and for each separately counted group (pool)
        of inputs.
        """
        if self.last_error is None:
            return None
        allowed = spec.options.max_failed_inputs or 0.0
        names = (stage_input.name for stage in spec.stages for stage_input in stage.inputs)
        files = len(inputs) - sum(name.startswith(HAND_OVER) for name in names)
        for failed, total in [(self.count, files), *_count_by_pool(spec, inputs, stages)]:
            error = explain_failed_inputs(failed, total, allowed, self.last_error)
            if error is not None:
                return error
        return None


def _count_by_pool(
    spec: JobSpec, inputs: Sequence[Input], stages: Sequence[StageState]
) -> Iterator[tuple[int, int]]:
    """Yield the numbers of failed and total inputs for each pool of inputs.

    A pool is a group of inputs whose failures are counted separately.

    Only the stages that have skipped a task are examined.
    """
    for stage, stage_spec in zip(stages, spec.stages, strict=False):
        pools = {source.name: source.pool for source in stage_spec.inputs if source.pool}
        if not pools or not any(task.is_skipped for task in stage.tasks):
            continue
        failed = Counter[str]()
        total = Counter[str]()
        for task in stage.tasks:
            reads_job_inputs = task.is_scan or stage is stages[0]
            if task.is_void or not reads_job_inputs:
                continue
            for number in task.input_numbers:
                if pool := pools.get(inputs[number].name):
                    total[pool] += 1
                    failed[pool] += task.is_skipped
        yield from ((failed[pool], count) for pool, count in total.items())
