"""Computes how many slots a job has kept busy, and which stage has limited it.

This module is pure.
"""

from operator import attrgetter

from peerdisco.node.coordination.details.messages import JobStatistics
from peerdisco_common.plural import plural
from peerdisco_common.rest.tasks import SlotUsage
from peerdisco_common.units import brief_span


def measure_usage(statistics: JobStatistics) -> SlotUsage | None:
    """Return a job's use of slots, or None if it has used none or ran on an earlier release."""
    stages = [stage for stage in statistics.stages if stage.task_slots and stage.elapsed_s > 0]
    if not stages or statistics.submitted_at is None:
        return None
    longest = max(stages, key=attrgetter("elapsed_s"))
    took_s = max(statistics.at - statistics.submitted_at, longest.elapsed_s)
    busy = sum(stage.busy_s * stage.task_slots for stage in stages) / took_s
    slots = max(stage.room * stage.task_slots for stage in stages)
    available = f" of {slots:,}" if slots >= busy else ""  # Nodes may have left since.
    text = (
        f"On average, {busy:,.1f}{available} slots were busy. Stage {longest.name} limited the job "
        f"most: it took {brief_span(longest.elapsed_s)} of {brief_span(took_s)}, with "
        f"{plural(longest.tasks, 'task')} on "
        f"{longest.busy_s * longest.task_slots / longest.elapsed_s:,.1f} slots."
    )
    return SlotUsage(
        busy_slots=busy, slots=slots, stage=longest.name, stage_s=longest.elapsed_s, text=text
    )
