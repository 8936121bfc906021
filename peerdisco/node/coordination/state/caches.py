"""`Caches`: values that are derived from a job's state on first use. This module is pure."""

from dataclasses import dataclass, field

from peerdisco.node.coordination.state.bundles import Bundles
from peerdisco.node.coordination.state.tasks import JobTask, Totals
from peerdisco.spec.shuffle.contributions import Gathered


@dataclass(slots=True)
class Caches:
    """Cached values that are derived from one `JobState`. A copy of the state starts without them.

    Attributes:
        totals: For each stage, the statistics of its finished tasks.
        tasks_by_group: For each stage that overlaps with the previous stage, its task numbers by
            (label, node).
        bundles: For each stage, its shuffle inputs grouped by node. The entry also lists the
            earlier tasks that have finished since the last update.
        writers: For each (stage, key), the tasks that stored a value under that key with `put`, in
            order (`side_results.py`). None until the first lookup.
        contributions: For each stage, the named values that earlier stages pass to it
            (`contributions.py`).
        common_inputs: For each stage, hashes of the inputs that its tasks share (`task_keys.py`).
        equal_tasks: For each stage, a numbering of the tasks with equal inputs (`task_keys.py`).
    """

    totals: dict[int, Totals] = field(default_factory=dict)
    tasks_by_group: dict[int, dict[tuple[int, str], int]] = field(default_factory=dict)
    bundles: dict[int, tuple[Bundles, dict[int, None]]] = field(default_factory=dict)
    writers: dict[tuple[int, str], dict[int, None]] | None = None
    contributions: dict[int, dict[str, Gathered]] = field(default_factory=dict)
    common_inputs: dict[int, tuple[bytes, bytes]] = field(default_factory=dict)
    equal_tasks: dict[int, tuple[dict[bytes, int], list[int]]] = field(default_factory=dict)

    def add_writer(self, stage: int, number: int, task: JobTask) -> None:
        """Update the `writers` index with the keys that a task has stored with `put`.

        This does nothing if the index has not been built.
        """
        if self.writers is not None and task.side_results:
            for key in task.side_results.keys:
                self.writers.setdefault((stage, key), {})[number] = None

    def invalidate_inputs_after(self, stage: int) -> None:
        """Clear everything that is cached about the inputs of the stages after `stage`."""
        self.common_inputs = {
            number: hashes for number, hashes in self.common_inputs.items() if number <= stage
        }
        self.contributions = {
            number: by_name for number, by_name in self.contributions.items() if number <= stage
        }

    def invalidate_stage(self, stage: int) -> None:
        """Clear the values that depend on a stage's tasks, after the tasks were regrouped."""
        self.invalidate_inputs_after(stage)
        self.equal_tasks.pop(stage, None)
        self.totals.pop(stage, None)
        self.tasks_by_group.pop(stage, None)
        self.bundles.pop(stage, None)
        self.bundles.pop(stage + 1, None)
