"""The records that a job with `max_bad_records` has set aside, and when they are too many. Pure.

A task counts them in a counter, and lists the first in the blob of its side results. So both are
replaced, cached and resumed with its outputs. Next: `worker/bad_records.py`.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from msgspec.structs import asdict

from peerdisco.messages import WIRE, JobSpec, StageSpec
from peerdisco.spec.counters import INTERNAL
from peerdisco.spec.wire_versions import Feature, supports
from peerdisco_common.codec import Message
from peerdisco_common.rest.bad_records import BadRecordView

COUNTER = f"{INTERNAL}bad records"
LISTED_MAX = 1000
"""How many bad records are listed, of a task and of a job."""
TOO_MANY = "too many bad records"

Tally = dict[str | None, tuple[int, int]]
"""The bad and all records of a stage, by the name of the job's input; None for other records."""


class TooManyBadRecords(Exception):
    """A job has exceeded its `max_bad_records`."""


class SetAside(Message, frozen=True, array_like=True):
    """A bad record as it is stored; `BadRecordView` explains the fields."""

    file: str
    line: int
    row: int
    count: int
    text: str
    error: str

    def view(self, stage: str, task: int) -> BadRecordView:
        return BadRecordView(**asdict(self), stage=stage, task=task)


def bad_records_in(counters: Iterable[tuple[str, int]]) -> int:
    """The number of bad records among the counters of tasks or stages."""
    return sum(count for name, count in counters if name == COUNTER)


def over_count(limit: float, bad: int) -> str:
    """The error for a job with this many bad records so far; empty if it may go on."""
    if 0 < limit < 1 or bad <= limit:
        return ""
    return f"{TOO_MANY}: at least {bad:,}, and max_bad_records is {limit:,.0f}"


def over_share(spec: JobSpec, complete: Sequence[Tally], wire: int = WIRE) -> str:
    """The error for a job whose first stages are complete; empty if it may go on."""
    limit = spec.options.max_bad_records
    scopes = _scopes(spec.stages, complete)
    if supports(wire, Feature.SAFE_WRITES):  # older voters must reach the same verdict
        _add_other_branches(scopes, spec.stages, complete)
    for scope, (bad, read) in scopes.items():
        share = bad / max(read, bad, 1)  # divide: in floating point, 0.29 * 100 is less than 29
        if 0 < limit < share:
            return (
                f"{TOO_MANY}: {bad:,} of {read:,} {scope} are a share of {share:.3g}, and "
                f"max_bad_records is {limit:g}"
            )
    return ""


def _scopes(stages: Sequence[StageSpec], complete: Sequence[Tally]) -> Tally:
    """What has a share of its own: each stage, each pool, and the other inputs of all stages."""
    scans = any(one.inputs for one in stages[1:])
    is_all_read = not any(one.inputs for one in stages[len(complete) :])
    scopes: Tally = {}
    for stage, tally in zip(stages, complete, strict=False):
        pools = {one.name: one.pool for one in stage.inputs if one.pool}
        for name, (bad, read) in tally.items():
            is_input = scans and name is not None
            add_to(scopes, f"in stage {stage.name}", 0 if is_input else bad, read)
            if is_input and is_all_read:
                whose = f"small side {pools[name]}" if name in pools else "inputs"
                add_to(scopes, f"of the {whose}", bad, read)
    return scopes


def _add_other_branches(
    scopes: Tally, stages: Sequence[StageSpec], complete: Sequence[Tally]
) -> None:
    """Judge a stage of a union by the records of all branches, once these have been read."""
    for stage in stages:
        if not stage.beside:
            continue
        bad, read = scopes.pop(f"in stage {stage.name}", (0, 0))
        if max(stage.beside) < len(complete):
            read += sum(count for number in stage.beside for _, count in complete[number].values())
            scopes[f"in stage {stage.name} and the other branches of its union"] = bad, read


def add_to(tally: Tally, name: str | None, bad: int, read: int) -> None:
    """Count bad and all records under a name."""
    before = tally.get(name, (0, 0))
    tally[name] = before[0] + bad, before[1] + read
