"""Jinja filters that format jobs, stages and tasks as progress bars, symbols and short phrases."""

import datetime as dt
import math
from collections.abc import Callable, Sequence
from itertools import accumulate

import msgspec

from peerdisco_common.display import (
    bad_record_tally,
    call_facts,
    call_limits,
    describe_loss,
    failed_items,
    few,
    gpus,
    item_tally,
    many,
    moment,
    outcome,
    pause,
    release,
    row_progress,
    skew,
    with_failures,
)
from peerdisco_common.plural import plural
from peerdisco_common.rest.jobs import ErrorView, JobState, JobSummary, LossView, StageView
from peerdisco_common.rest.messages import MemberState
from peerdisco_common.rest.tasks import AttemptState, TaskState, TaskView
from peerdisco_common.units import UNKNOWN, brief_span, size, span

BAR_WIDTH = 1000
PIECE_MIN = 8
"""The minimum width of a segment of a progress bar, which keeps small counts visible."""
HUES = 6
"""The number of stage colours, `--stage-0` and so on in `static/stages.css`."""
LOSSES_NAMED_MAX = 3
"""The number of lost nodes that a row of the job list names."""

_SYMBOLS = {
    MemberState.ALIVE: "●",
    MemberState.SUSPECT: "▲",
    MemberState.DEAD: "✕",
    MemberState.LEFT: "\N{FIGURE DASH}",
    JobState.INITIALIZING: "○",
    JobState.ACTIVE: "▶",
    JobState.READY: "✓",
    JobState.DEAD: "✕",
    TaskState.PENDING: "○",
    TaskState.WAITING: "○",
    TaskState.RUNNING: "▶",
    TaskState.DONE: "✓",
    AttemptState.FAILED: "✕",
    AttemptState.LOST: "▲",
    AttemptState.STOPPED: "\N{FIGURE DASH}",
}


def clock(at: float, now: float) -> str:
    """Format a timestamp as UTC time to a tenth of a second, with the date unless it is today."""
    if at <= 0:
        return UNKNOWN
    then = dt.datetime.fromtimestamp(at, dt.UTC)
    today = dt.datetime.fromtimestamp(now, dt.UTC).date()
    return then.strftime("%H:%M:%S.%f" if then.date() == today else "%Y-%m-%d %H:%M:%S.%f")[:-5]


def symbol(state: MemberState | JobState | TaskState | AttemptState) -> str:
    """Return the symbol for a state, so that the state is never shown by colour alone."""
    return _SYMBOLS[state]


def current_stage(stages: Sequence[StageView]) -> StageView | None:
    """Return the first stage with unfinished tasks, or else the last stage that has tasks."""
    started = [stage for stage in stages if stage.total]
    return next(
        (stage for stage in started if stage.done < stage.total), started[-1] if started else None
    )


def duration(job: JobSummary, now: float) -> str:
    """Format how long a job ran, or how long it has been running so far."""
    if job.submitted_at <= 0:
        return UNKNOWN
    return brief_span((job.finished_at or now) - job.submitted_at)


def time_left(job: JobSummary, now: float) -> str:
    """Format a job's remaining time, for example as `about 3 min left`.

    Returns "" if there is no current estimate.

    The estimate covers only the current stage. If other stages follow, the text names the stage, as
    in `about 3 min left in map`.
    """
    unfinished = (stage for stage in job.stages if stage.done < stage.total or stage.ends_at)
    stage = next(unfinished, None)
    if job.state.is_final or stage is None or now >= min(stage.ends_at, stage.estimate_expires_at):
        return ""
    where = "" if stage is job.stages[-1] else f" in {stage.name}"
    return f"about {_format_rough_duration(stage.ends_at - now)} left{where}"


def _format_rough_duration(seconds: float) -> str:
    if seconds < 55:
        return f"{5 * math.ceil(seconds / 5)} s"
    if seconds < 90 * 60:
        return f"{round(seconds / 60)} min"
    return f"{round(seconds / 3600)} h" if seconds < 48 * 3600 else f"{round(seconds / 86400)} d"


def hue(stage: int) -> int:
    """Return the index of the colour in which a stage is drawn."""
    return stage % HUES


class Piece(msgspec.Struct, frozen=True):
    """One coloured segment of a progress bar, whose total width is BAR_WIDTH."""

    kind: str
    x: int
    width: int


def bar(stage: StageView) -> list[Piece]:
    """Split a stage's progress bar into segments by task state. Pending tasks leave it empty."""
    if stage.percent:
        return _build_pieces({"done": stage.percent, "running": 100 - stage.percent})
    counts = {
        "reused": stage.reused,
        "done": stage.done - stage.reused - stage.skipped,
        "failed": stage.failed_tasks + stage.skipped,
        "running": stage.running,
        "waiting": stage.waiting,
        "": stage.pending - stage.failed_tasks,
    }
    return _build_pieces(counts)


def item_bar(job: JobSummary) -> list[Piece]:
    """Split a map job's progress bar into segments for successful and failed items.

    Failed tasks are counted with the failed items.
    """
    failed = failed_items(job) + sum(stage.failed_tasks for stage in job.stages)
    returned = job.items_done - failed_items(job)
    return _build_pieces({"done": returned, "failed": failed, "": job.items - returned - failed})


def _build_pieces(counts: dict[str, int]) -> list[Piece]:
    """Turn counts into bar segments. Small segments are widened at the expense of the largest.

    The count with the key "" takes up space but is not drawn.
    """
    counts = {kind: count for kind, count in counts.items() if count > 0}
    total = sum(counts.values())
    widths = {kind: max(BAR_WIDTH * count // total, PIECE_MIN) for kind, count in counts.items()}
    if widths:
        widest = max(widths, key=widths.__getitem__)
        widths[widest] += BAR_WIDTH - sum(widths.values())
    starts = accumulate(widths.values(), initial=0)
    return [Piece(kind, x, widths[kind]) for kind, x in zip(widths, starts, strict=False) if kind]


def tally(stage: StageView) -> str:
    """Format a stage's progress, as in `7 of 16 tasks done, 4 running, 1 failed attempt`."""
    if stage.total == 0:
        return "no tasks"
    tasks = f"{many(stage.total)} task{'s' * (stage.total != 1)}"
    phrases = [f"{many(stage.done - stage.skipped)} of {tasks} done"]
    if stage.reused:
        phrases[0] += f" ({many(stage.reused)} reused)"
    if stage.running:
        phrases.append(f"{many(stage.running)} running")
    if failed := stage.failed_tasks + stage.skipped:
        phrases.append(f"{many(failed)} failed")
    elif stage.failed:
        phrases.append(plural(stage.failed, "failed attempt"))
    return ", ".join([*phrases, *row_progress(stage)])


def name_losses(losses: Sequence[LossView]) -> str:
    """Name what a job has lost, as in `ada, outputs on bob and more`."""
    names = []
    for loss in losses[:LOSSES_NAMED_MAX]:
        node = loss.node or "further nodes"
        names.append(node if loss.lost_at else f"outputs on {node}")
    text = ", ".join(names)
    return f"{text} and more" if len(losses) > LOSSES_NAMED_MAX else text


def place(error: ErrorView) -> str:
    """Format the known location of an error, as in `map task 17 on grace at record 48213`.

    Records are shown counting from 1, as editors count lines.
    """
    phrases = [f"{error.stage} task {error.task}"] if error.stage else []
    if error.node:
        phrases.append(f"on {error.node}")
    if error.place:
        phrases.append(f"at {error.place}")
    elif error.record >= 0:
        phrases.append(f"at record {error.record + 1}")
    elif error.input:
        phrases.append("in an input")
    return " ".join(phrases)


def task_state(task: TaskView, job: JobSummary) -> str:
    """Return the label for a task's state, such as `reused`, `failed` or `unfinished`."""
    if task.state is TaskState.DONE:
        if task.made_by:
            return "reused"
        attempt_states = {attempt.state for attempt in task.history}
        # A task that was skipped after its failures is DONE, but has no successful attempt.
        has_failed = (
            AttemptState.FAILED in attempt_states and AttemptState.DONE not in attempt_states
        )
        return "failed" if has_failed else "done"
    is_unfinished = job.state.is_final and task.state is not TaskState.FAILED
    return "unfinished" if is_unfinished else task.state.value


def percent(part: int, whole: int) -> int:
    """Return `part` as a whole percentage of `whole`, from 0 to 100, or 0 if `whole` is unknown."""
    return max(0, min(100, round(100 * part / whole))) if whole > 0 else 0


FILTERS: dict[str, Callable[..., object]] = {
    "few": few,
    "size": size,
    "span": span,
    "moment": moment,
    "clock": clock,
    "symbol": symbol,
    "outcome": outcome,
    "bad_record_tally": bad_record_tally,
    "failed_items": failed_items,
    "with_failures": with_failures,
    "current_stage": current_stage,
    "duration": duration,
    "time_left": time_left,
    "bar": bar,
    "tally": tally,
    "item_bar": item_bar,
    "item_tally": item_tally,
    "call_facts": call_facts,
    "describe_loss": describe_loss,
    "name_losses": name_losses,
    "call_limits": call_limits,
    "percent": percent,
    "place": place,
    "skew": skew,
    "task_state": task_state,
    "brief_span": brief_span,
    "hue": hue,
    "many": many,
    "gpus": gpus,
    "release": release,
    "pause": pause,
}
