"""`Forecasts`: warns early if a job will overload a reduce task or fill the disks.

Forecasts extrapolate from a stage's finished tasks. Those may not be typical, so a forecast is only
a warning. Each is issued once, and a new coordinator finds the earlier ones in the job's history.
`scheduling/core.py` uses this module, which is pure.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator
from dataclasses import dataclass

from peerdisco.messages import Finished, Grouping
from peerdisco.node.coordination.state.history import FORECAST, forecasts_in
from peerdisco.node.coordination.state.state import JobState
from peerdisco.spec.written_output import COMMIT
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
    """From which sizes on a job is warned.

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


def expected(state: JobState, stage: int) -> tuple[int, int]:
    """Estimate the total bytes and records that a stage will have written when it is done."""
    known, totals = state.stages[stage], state.totals(stage)
    scale = len(known.tasks) / totals.tasks if totals.tasks >= TASKS_MIN else 1
    return int(totals.bytes_out * scale), int(totals.records_out * scale)


def bytes_to_come(state: JobState, stage: int, replicas: int) -> int:
    """Estimate the disk space that a stage's unfinished tasks will need, including replicas."""
    known, totals = state.stages[stage], state.totals(stage)
    each = totals.bytes_out // max(1, totals.tasks)
    return each * (len(known.tasks) - known.done) * (replicas if state.is_final(stage) else 1)


class Forecasts:
    """Produces one job's forecasts.

    The text before a forecast's first colon is its subject, and each subject is only reported once.
    """

    def __init__(self, draft: JobState, config: SizeConfig) -> None:
        self._draft = draft
        self._config = config
        given = (text.removeprefix(FORECAST) for text in forecasts_in(draft.history.warnings))
        self._subjects = dict.fromkeys(text.partition(":")[0] for text in given)
        self._keys = Counter[str]()
        self._stage = self._sampled = 0
        """The stage whose keys are being counted, and the number of records it has written."""

    def task_finished(self, stage: int, outcome: Finished) -> list[str]:
        """Update the statistics with a finished task, and return any new warnings."""
        if stage > self._stage and outcome.heavy_keys:
            self._stage, self._keys = stage, Counter()
            self._sampled = self._draft.totals(stage).records_out - outcome.records_out
        if stage != self._stage:
            return []
        self._sampled += outcome.records_out
        self._keys.update(dict(outcome.heavy_keys))
        if len(self._keys) > 2 * KEYS_COUNTED_MAX:
            self._keys = Counter(dict(self._keys.most_common(KEYS_COUNTED_MAX)))
        size, records = expected(self._draft, stage)
        if not self._is_too_much(size, records):
            return []
        return self._new((*self._single_reduce(size, records), *self._heavy_keys(size, records)))

    def disks(self, usable_bytes: int, replicas: int) -> list[str]:
        """Return new warnings for stages whose remaining output exceeds the nodes' free space."""
        stages = range(len(self._draft.stages))
        return self._new(
            text for one in stages for text in self._disks(one, usable_bytes, replicas)
        )

    def _disks(self, stage: int, usable_bytes: int, replicas: int) -> Iterator[str]:
        draft, known = self._draft, self._draft.stages[stage]
        needed = bytes_to_come(draft, stage, replicas)
        # Normally, wait for several tasks, because one may be untypical. Warn earlier if the disks
        # would be full by then.
        is_known = (
            known.done >= TASKS_MIN or TASKS_MIN * draft.totals(stage).bytes_out > usable_bytes
        )
        if not is_known or needed <= usable_bytes or needed < self._config.disk_bytes_min:
            return
        copies = f" with {replicas} replicas" if draft.is_final(stage) and replicas > 1 else ""
        yield (
            f"the outputs of {draft.stage_name(stage)} may not fit the disks: "
            f"{self._basis(stage)}, the others will write about {format_size(needed)}{copies}, "
            f"and the nodes have room for {format_size(usable_bytes)}. Purge old jobs, delete tags "
            "or add nodes; or stop this job and let it write less"
        )

    def _single_reduce(self, size: int, records: int) -> Iterator[str]:
        spec = self._draft.spec
        if spec is None or spec.worker:
            return
        if [one.name for one in spec.stages if one.name != COMMIT] != ["map", "reduce"]:
            return
        if spec.stages[1].grouping is Grouping.GROUP_ALL:
            yield (
                f"the only reduce task will get too much: {self._basis(0)}, about "
                f"{_count(records)} records, stored in {format_size(size)}. It uses one core, and "
                'may run out of memory. Run the job with partitions="auto", unless its reduce must '
                "see all keys"
            )

    def _heavy_keys(self, size: int, records: int) -> Iterator[str]:
        if any(one.divides for one in self._draft.steps[self._stage + 1 : self._stage + 2]):
            return
        if self._sampled < max(1, min(SAMPLED_RECORDS_MIN, records // 10)):
            return
        common = self._keys.most_common(KEYS_NAMED_MAX)
        shares = [(key, min(1.0, count / self._sampled)) for key, count in common]
        heavy = [(key, share) for key, share in shares if share >= KEY_SHARE_MIN]
        if heavy and self._is_too_much(size * heavy[0][1], records * heavy[0][1]):
            named = (f"{key} ({_count(records * share)}, {share:.0%})" for key, share in heavy)
            yield (
                f"the keys are skewed: {self._basis(self._stage)}, the heaviest and their records "
                f"are {', '.join(named)}. All records of a key go to one reduce task, with any "
                "partitions. If that is too much for it, aggregate them in the map or with a "
                "combiner, leave the key out, or split it into several"
            )

    def _is_too_much(self, size: float, records: float) -> bool:
        return size > self._config.task_bytes or records > self._config.task_records

    def _basis(self, stage: int) -> str:
        known = self._draft.stages[stage]
        return (
            f"judging by {known.done} of {len(known.tasks)} {self._draft.stage_name(stage)} tasks"
        )

    def _new(self, warnings: Iterable[str]) -> list[str]:
        new = [text for text in warnings if text.partition(":")[0] not in self._subjects]
        self._subjects.update((text.partition(":")[0], None) for text in new)
        return new


def _count(records: float) -> str:
    for unit, name in ((1e9, "billion"), (1e6, "million")):
        if records >= unit:
            return f"{records / unit:,.{0 if records >= 10 * unit else 1}f} {name}"
    return f"{records:,.0f}"
