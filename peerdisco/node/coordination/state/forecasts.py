"""`Forecasts`: warns early if a job will overload a reduce task or fill the disks.

Forecasts extrapolate from a stage's finished tasks. Those may not be typical, so a forecast is only
a warning. Each is issued once, and a new coordinator finds the earlier ones in the job's history.
The coordinator uses this module, which is pure.
"""

from collections import Counter
from collections.abc import Iterable, Iterator
from dataclasses import dataclass

from peerdisco.node.coordination.state.history import FORECAST, select_forecasts
from peerdisco.node.coordination.state.overlap import is_costly
from peerdisco.node.coordination.state.state import JobState
from peerdisco.spec.messages.stage_messages import Grouping
from peerdisco.spec.messages.task_messages import Finished
from peerdisco.spec.writing.written_output import COMMIT
from peerdisco_common.units import format_size

TASKS_MIN = 3
"""With fewer finished tasks, sizes are not extrapolated, because inputs may vary widely in size."""
KEYS_COUNTED_MAX = 64
KEYS_NAMED_MAX = 3
KEY_SHARE_MIN = 0.02
"""The smallest fraction of records for which a key is reported. Samples miss rarer keys."""
SAMPLED_RECORDS_MIN = 100_000
"""Skew is only judged once this many records, or a tenth of all records, have been sampled."""


@dataclass(frozen=True, slots=True)
class SizeConfig:
    """The data sizes above which a job receives a warning.

    Attributes:
        task_bytes: A job warns if its only reduce task, or a single key, will receive more than
            this many bytes.
        task_records: A job warns if its only reduce task, or a single key, will receive more than
            this many records.
        disk_bytes_min: A stage that writes fewer bytes than this causes no disk space warning, and
            its outputs are not deleted when space runs low.
    """

    task_bytes: int = 512 << 20
    task_records: int = 32_000_000
    disk_bytes_min: int = 16 << 20


def estimate_total_output(state: JobState, stage: int) -> tuple[int, int]:
    """Estimate the total bytes and records that a stage will have written when it is done."""
    totals = state.totals(stage)
    scale = len(state.stages[stage].tasks) / totals.tasks if totals.tasks >= TASKS_MIN else 1
    return int(totals.bytes_out * scale), int(totals.records_out * scale)


def estimate_remaining_bytes(state: JobState, stage: int, replicas: int) -> int:
    """Estimate the disk space that a stage's unfinished tasks will need, including replicas."""
    totals = state.totals(stage)
    bytes_per_task = totals.bytes_out // max(1, totals.tasks)
    unfinished = len(state.stages[stage].tasks) - state.stages[stage].done
    copies = replicas if state.is_final(stage) else 1
    return bytes_per_task * unfinished * copies


class Forecasts:
    """Produces warnings that one job is likely to be too large for a task or for the disks.

    Two warnings count as the same if they agree up to their first colon. Each is reported only
    once.
    """

    def __init__(self, draft: JobState, config: SizeConfig) -> None:
        self._draft = draft
        self._config = config
        issued = (text.removeprefix(FORECAST) for text in select_forecasts(draft.history.warnings))
        self._issued_subjects = dict.fromkeys(map(_get_subject, issued))
        self._stage = 0
        """The stage whose keys are being counted."""
        self._key_counts = Counter[str]()
        self._sampled_records = 0

    def on_task_finished(self, stage: int, outcome: Finished) -> list[str]:
        """Update the statistics with a finished task, and return any new warnings."""
        if stage > self._stage and outcome.heavy_keys:
            self._stage = stage
            self._key_counts = Counter()
            self._sampled_records = self._draft.totals(stage).records_out - outcome.records_out
        if stage != self._stage:
            return []
        self._sampled_records += outcome.records_out
        self._key_counts.update(dict(outcome.heavy_keys))
        if len(self._key_counts) > 2 * KEYS_COUNTED_MAX:
            self._key_counts = Counter(dict(self._key_counts.most_common(KEYS_COUNTED_MAX)))
        size, records = estimate_total_output(self._draft, stage)
        if not self._is_too_large(size, records):
            return []
        warnings = (*self._check_single_reduce(size, records), *self._check_skew(size, records))
        return self._filter_new(warnings)

    def check_disk_space(self, usable_bytes: int, replicas: int) -> list[str]:
        """Return new warnings for stages whose remaining output exceeds the nodes' free space."""
        return self._filter_new(
            warning
            for stage in range(len(self._draft.stages))
            for warning in self._check_stage_fits(stage, usable_bytes, replicas)
        )

    def _check_stage_fits(self, stage: int, usable_bytes: int, replicas: int) -> Iterator[str]:
        draft = self._draft
        if draft.overlaps(stage + 1) and not is_costly(draft, stage):  # They are released.
            return
        needed = estimate_remaining_bytes(draft, stage, replicas)
        # Normally, wait for several tasks, because one may be untypical. Warn earlier if the disks
        # would be full by then.
        is_urgent = TASKS_MIN * draft.totals(stage).bytes_out > usable_bytes
        if draft.stages[stage].done < TASKS_MIN and not is_urgent:
            return
        if needed <= usable_bytes or needed < self._config.disk_bytes_min:
            return
        copies = f" with {replicas} replicas" if draft.is_final(stage) and replicas > 1 else ""
        yield (
            f"the outputs of {draft.stage_name(stage)} may not fit the disks: "
            f"{self._describe_sample(stage)}, the others will write about "
            f"{format_size(needed)}{copies}, and the nodes have room for "
            f"{format_size(usable_bytes)}. Purge old jobs, delete tags or add nodes; or stop this "
            "job and let it write less"
        )

    def _check_single_reduce(self, size: int, records: int) -> Iterator[str]:
        spec = self._draft.spec
        if spec is None or spec.worker:
            return
        if [stage.name for stage in spec.stages if stage.name != COMMIT] != ["map", "reduce"]:
            return
        if spec.stages[1].grouping is Grouping.GROUP_ALL:
            yield (
                f"the only reduce task will get too much data: {self._describe_sample(0)}, about "
                f"{_format_count(records)} records, stored in {format_size(size)}. It uses one "
                'core, and may run out of memory. Run the job with partitions="auto", unless '
                "its reduce must see all keys"
            )

    def _check_skew(self, size: int, records: int) -> Iterator[str]:
        stage_specs = self._draft.stage_specs
        next_stage = self._stage + 1
        # A stage with `divides` or `sides` splits a heavy key among several tasks by itself.
        if any(spec.divides or spec.sides for spec in stage_specs[next_stage : next_stage + 1]):
            return
        if self._sampled_records < max(1, min(SAMPLED_RECORDS_MIN, records // 10)):
            return
        most_common = self._key_counts.most_common(KEYS_NAMED_MAX)
        fractions = [(key, min(1.0, count / self._sampled_records)) for key, count in most_common]
        heavy = [(key, fraction) for key, fraction in fractions if fraction >= KEY_SHARE_MIN]
        if not heavy:
            return
        _, top_fraction = heavy[0]
        if self._is_too_large(size * top_fraction, records * top_fraction):
            keys = ", ".join(
                f"{key} ({_format_count(records * fraction)}, {fraction:.0%})"
                for key, fraction in heavy
            )
            yield (
                f"the keys are skewed: {self._describe_sample(self._stage)}, the most frequent "
                f"keys and their records are {keys}. All records of a key go to one reduce task, "
                "whatever the number of partitions. If that is too much for one task, aggregate "
                "them in the map or with a combiner, leave the key out, or split it into several"
            )

    def _is_too_large(self, size: float, records: float) -> bool:
        return size > self._config.task_bytes or records > self._config.task_records

    def _describe_sample(self, number: int) -> str:
        stage = self._draft.stages[number]
        name = self._draft.stage_name(number)
        return f"judging by {stage.done} of {len(stage.tasks)} {name} tasks"

    def _filter_new(self, warnings: Iterable[str]) -> list[str]:
        """Return the warnings that have not been reported before, and remember them."""
        new = [text for text in warnings if _get_subject(text) not in self._issued_subjects]
        self._issued_subjects.update(dict.fromkeys(map(_get_subject, new)))
        return new


def _get_subject(warning: str) -> str:
    return warning.partition(":")[0]


def _format_count(count: float) -> str:
    for unit, name in ((1e9, "billion"), (1e6, "million")):
        if count >= unit:
            decimals = 0 if count >= 10 * unit else 1
            return f"{count / unit:,.{decimals}f} {name}"
    return f"{count:,.0f}"
