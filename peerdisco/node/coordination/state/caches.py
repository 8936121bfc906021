"""`Caches`: values that are derived from a job's state on first use. This module is pure."""

from __future__ import annotations

from dataclasses import dataclass, field

from peerdisco.node.coordination.state.bundles import Bundles
from peerdisco.node.coordination.state.tasks import JobTask, Totals
from peerdisco.spec.contributions import Gathered


@dataclass(slots=True)
class Caches:
    """The cached values of one `JobState`. A new draft starts with empty caches.

    Attributes:
        totals: For each stage, the statistics of its finished tasks.
        tasks_by_group: For each concurrent stage, its task numbers by (label, node).
        bundles: For each stage, the bundles that it reads, and the producers that have finished
            since the bundles were last updated.
        writers: For each (stage, key), the tasks that stored a side result with that key, in order
            (`side_results.py`). None until the first lookup.
        contributions: The contributions that each stage receives (`contributions.py`).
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
        """Add the keys of a task's side results to `writers`, if that index has been built."""
        if self.writers is not None and task.side_results:
            for key in task.side_results.keys:
                self.writers.setdefault((stage, key), {})[number] = None

    def invalidate_inputs_after(self, stage: int) -> None:
        """Clear the common inputs and the contributions of all stages after `stage`."""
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
