"""`FailedInputs`: counts skipped inputs, and enforces `max_failed_inputs`. This module is pure."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from peerdisco.messages import Input, JobSpec, TaskError
from peerdisco.node.coordination.state.giving_up import lacks_too_many
from peerdisco.node.coordination.state.tasks import StageState
from peerdisco.spec.stage_inputs import HAND_OVER


@dataclass(slots=True)
class FailedInputs:
    """The number of inputs that were skipped after permanent failures, and the latest error."""

    count: int = 0
    last_error: TaskError | None = None

    def add(self, error: TaskError) -> None:
        self.count, self.last_error = self.count + 1, error

    def retry_one(self) -> None:
        self.count -= 1

    def forget_stages(self, stages: Sequence[StageState], first: int) -> None:
        self.count = self.count - sum(stage.skipped for stage in stages[first:]) if first else 0
        self.last_error = self.last_error if self.count else None

    def of_stage(self, stages: Sequence[StageState], number: int) -> int:
        """Return the number of inputs that one stage has skipped.

        The first stage has no counter, so its number is the total minus those of the later stages.
        """
        if number or not self.count:
            return stages[number].skipped
        return self.count - sum(stage.skipped for stage in stages)

    def too_many(
        self, spec: JobSpec, inputs: Sequence[Input], stages: Sequence[StageState]
    ) -> TaskError | None:
        """Return the job's error if too many inputs failed, overall or in a pool, or None."""
        if self.last_error is None:
            return None
        allowed = spec.options.max_failed_inputs or 0.0
        names = (listed.name for stage in spec.stages for listed in stage.inputs)
        files = len(inputs) - sum(name.startswith(HAND_OVER) for name in names)
        shares = [(self.count, files), *_pools(spec, inputs, stages)]
        errors = (lacks_too_many(*share, allowed, self.last_error) for share in shares)
        return next(filter(None, errors), None)


def _pools(
    spec: JobSpec, inputs: Sequence[Input], stages: Sequence[StageState]
) -> Iterator[tuple[int, int]]:
    """Yield (failed, total) for each pool of inputs in the stages that have skipped a task."""
    for stage, step in zip(stages, spec.stages, strict=False):
        pools = {one.name: one.pool for one in step.inputs if one.pool}
        if not pools or not any(task.is_skipped for task in stage.tasks):
            continue
        failed, total = Counter[str](), Counter[str]()
        for task in stage.tasks:
            is_reader = (task.is_scan or stage is stages[0]) and not task.is_void
            for number in task.input_numbers if is_reader else ():
                if pool := pools.get(inputs[number].name):
                    total[pool] += 1
                    failed[pool] += task.is_skipped
        yield from ((failed[pool], count) for pool, count in total.items())
