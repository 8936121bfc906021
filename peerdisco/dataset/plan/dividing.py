"""The settings of a step with `parallel=True`, and the rule that divides its rows among tasks.

The rule uses only numbers of rows and tasks, so it does not depend on timing. `parallel.py` decides
where a plan divides its rows, and `execution/dividing.py` moves them.
"""

from dataclasses import dataclass
from itertools import pairwise

from peerdisco.dataset.plan.exchanges import Exchange

TASKS = 512
"""The number of tasks that all inputs of a step share, and the most that one input receives."""
LARGE_TASK_ROWS = 1024
"""An input may exceed its share of the tasks, as long as each task has this many rows."""
STAGE_TASKS_MAX = 16_384
"""The most tasks that dividing creates, even with `task_rows`. The job's log lists each one."""


@dataclass(frozen=True)
class Parallel:
    """The declaration that a function's calls are independent. A setting is 0 if it is not set."""

    task_rows: int = 0
    call_timeout_s: float = 0.0


@dataclass(frozen=True, kw_only=True)
class Divide(Exchange):
    """An exchange that cuts the rows of each sending task into consecutive, small tasks.

    Attributes:
        batch_rows: Every task but the last receives a multiple of this number of rows.
        task_rows: The size of a task that the user has chosen, or 0.
    """

    batch_rows: int
    task_rows: int

    def list_task_sizes(self, rows: int, senders: int) -> list[int]:
        """Return the number of rows in each task, for one of a stage's `senders` tasks."""
        # With a power of two, a few new files rarely change how the other files are divided.
        senders = 1 << (senders - 1).bit_length()
        unit = self.batch_rows * max(1, -(-self.task_rows // self.batch_rows))
        units = -(-rows // unit)
        usual = min(TASKS, max(TASKS // senders, rows // LARGE_TASK_ROWS))
        tasks = max(1, min(units, units if self.task_rows else usual, STAGE_TASKS_MAX // senders))
        ends = (min(rows, units * number // tasks * unit) for number in range(tasks + 1))
        return [end - start for start, end in pairwise(ends)]
