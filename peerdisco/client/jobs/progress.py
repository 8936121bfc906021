"""Shows a job's progress as bars in a terminal or notebook, or elsewhere as lines of text.

Progress is written to standard error, so that it does not mix with the program's output. Only the
`json` display writes to standard output, one job status per line. A `peerdisco.map` job is measured
in items, because its tasks are created while it runs and their number does not show how much is
left.
"""

import math
import os
import re
import sys
import time
from collections.abc import Container, Iterable, Iterator
from contextlib import contextmanager
from itertools import takewhile
from math import prod
from typing import TYPE_CHECKING, Any, NamedTuple

import msgspec

from peerdisco.client.jobs.links import link_to_job
from peerdisco.spec.reports.library_notes import PREPARING, differences_in
from peerdisco.spec.reports.warning_texts import ALWAYS_SHOWN, TASK_WARNING
from peerdisco_common.bounded import BoundedDict
from peerdisco_common.plural import plural
from peerdisco_common.terminal import escape_line, escape_text, for_stream
from peerdisco_common.units import span
from peerdisco_common.urls import mask_web_logins

if TYPE_CHECKING:
    from rich.progress import Progress, TaskID

    from peerdisco_common.rest.jobs import EventView, JobView, Said, StageView

ITEM_LINES_PAUSE_S = 5.0
"""The minimum time between two status lines about items, whose counts change constantly."""
BARS_POLL_S = 2.0
"""Bars show the progress within a task, which nodes report this often without waking a poll."""

DIFFERENCES_REMEMBERED_MAX = 1000
_shown_differences: BoundedDict[tuple[str, ...], None] = BoundedDict(DIFFERENCES_REMEMBERED_MAX)
"""The library version differences already shown, which would otherwise repeat for every job."""

_PRINTED = re.compile(r"MSG: \[[^]]*\] (.*)", re.DOTALL)


class Display:
    """The base class of progress displays, which show the successive statuses of one job."""

    poll_s = math.inf
    """The longest time between two updates that the display needs, even if nothing changes."""

    def update(self, job: JobView) -> None:
        """Show a newer status."""
        raise NotImplementedError

    def stop(self, *, erase: bool = False) -> None:
        """Pause the display until the next update, so that the program can use the terminal."""

    def erase(self) -> None:
        """Remove the display permanently, if the terminal or notebook allows it."""
        self.stop(erase=True)


type Show = bool | str | Display | None
"""The `show` argument, which selects a progress display.

False shows nothing, True shows bars or lines, "nocolor" shows lines, and "json" prints JSON. None
defers to PEERDISCO_SHOW, and then to Disco's DISCO_EVENTS. Datasets may also pass a `Display`.
"""


@contextmanager
def display(show: Show, host: object = None) -> Iterator[Display | None]:
    """Yield the display that `show` asks for, or None, and stop it at the end of the block."""
    progress = new_display(show, host)
    try:
        yield progress
    finally:
        if progress is not None:
            progress.stop()


def new_display(show: Show, host: object = None, *, default: bool = False) -> Display | None:
    """Create the progress display that `show` selects, or return None for no display.

    If `show` is None, the environment variables decide, or else `default`.
    """
    if isinstance(show, Display):
        return show
    configured = os.environ.get("PEERDISCO_SHOW", os.environ.get("DISCO_EVENTS", default))
    wanted = configured if show is None else show
    if not wanted:
        return None
    if wanted == "json":
        return JsonLines()
    if wanted != "nocolor" and _in_notebook():
        return Notebook(host)
    is_plain = "NO_COLOR" in os.environ or os.environ.get("TERM") == "dumb"
    return Lines() if wanted == "nocolor" or is_plain or not sys.stderr.isatty() else Bars()


def is_interactive() -> bool:
    """Return True if standard error is a terminal, or if the program runs in a notebook."""
    return _in_notebook() or (sys.stderr is not None and sys.stderr.isatty())


def is_at_prompt() -> bool:
    """Return True if a user has typed the running code, in a notebook or an interactive shell."""
    return is_interactive() and (hasattr(sys, "ps1") or _ipython_shell() is not None)


def show_step(text: str) -> None:
    """Print a note about a slow client-side step, but only in a terminal or notebook."""
    if is_interactive():
        sys.stderr.write(f"peerdisco: {escape_line(text)}\n")
        sys.stderr.flush()


def printed_in(event: EventView | Said) -> str | None:
    """Extract the printed line from an event that records a task's output.

    Returns None for any other kind of event.
    """
    match = _PRINTED.fullmatch(event.text)
    return match[1] if match else None


def show_printed(events: Iterable[EventView]) -> None:
    """Write each distinct line that tasks have printed to standard error."""
    for line in dict.fromkeys(text for text in map(printed_in, events) if text is not None):
        sys.stderr.write(for_stream(line, sys.stderr) + "\n")


def show_warnings(events: Iterable[EventView]) -> None:
    """Write the tasks' warnings to standard error, omitting those about retried failures."""
    write_warnings(event.text for event in events if event.node and TASK_WARNING.match(event.text))


def write_warnings(warnings: Iterable[str]) -> None:
    """Write the warnings of tasks, except those that a job's status has already shown."""
    for warning in warnings:
        if not warning.startswith(ALWAYS_SHOWN):
            sys.stderr.write(for_stream(warning, sys.stderr) + "\n")


def show_forecasts(job: JobView, shown: Container[str]) -> None:
    """Write the warnings in a job's status to standard error, except those in `shown`.

    This happens even if the job's progress is not displayed.
    """
    forecasts = () if job.state.value == "ready" else job.forecasts
    show_new(job.name, (*forecasts, *job.warnings), shown)


def show_new(job: str, warnings: Iterable[str], shown: Container[str]) -> None:
    """Write a job's warnings to standard error, except those in `shown`."""
    for text in warnings:
        rows = differences_in(text)
        if text in shown or (rows and all(row in _shown_differences for row in rows)):
            continue
        _shown_differences.update(dict.fromkeys(rows))
        text = mask_web_logins(text)
        sys.stderr.write(f"peerdisco: job {job}: {(escape_text if rows else escape_line)(text)}\n")
        sys.stderr.flush()


class JsonLines(Display):
    """A display that writes each job status to standard output as one line of JSON."""

    def update(self, job: JobView) -> None:
        sys.stdout.write(msgspec.json.encode(job).decode() + "\n")
        sys.stdout.flush()


class Lines(Display):
    """A display that writes a line whenever the job's state or task counts change."""

    def __init__(self) -> None:
        self._last = ""
        self._failure_hint = ""
        self._pace = _Pace()
        self._items_due = -math.inf

    def update(self, job: JobView) -> None:
        if not self._last:
            sys.stderr.write(f"{job.name}\n")
        line = f"Status: {_items_status(job) if job.items else _tasks_status(job)}"
        line += f"; {escape_line(job.preparing)}" if job.preparing else ""
        line += "".join(f"; {calls}" for calls in _describe_calls(job))
        pace = self._pace.describe(job)
        is_counting = any(stage.percent or 0 < stage.rows_done < stage.rows for stage in job.stages)
        if job.items or job.calls or is_counting:
            if not job.state.is_final and time.monotonic() < self._items_due:
                return
            self._items_due = time.monotonic() + ITEM_LINES_PAUSE_S
        if line != self._last:
            sys.stderr.write(", ".join([line, *pace]) + "\n")
            sys.stderr.flush()
        self._last = line
        if not self._failure_hint and (hint := _failure_hint(job)):
            sys.stderr.write(hint + "\n")
            self._failure_hint = hint


class Bars(Display):
    """A terminal display with one progress bar per stage."""

    poll_s = BARS_POLL_S

    def __init__(self) -> None:
        self._progress: Any = None
        self._bars: dict[str, TaskID] = {}
        self._printed: list[str] = []
        """The lines already printed above the bars: the job's name and a hint about failures."""
        self._pace = _Pace()

    def update(self, job: JobView) -> None:
        progress = self._progress = self._progress or _new_progress()
        for line in (job.name, _failure_hint(job)):
            if line and line not in self._printed:
                progress.console.print(line, highlight=False, markup=False, soft_wrap=True)
                self._printed.append(line)
        bars = _build_bars(job, self._pace)
        for name in self._bars.keys() - {bar.name for bar in bars}:
            progress.remove_task(self._bars.pop(name))
        for bar in bars:
            if bar.name not in self._bars:
                self._bars[bar.name] = progress.add_task(escape_line(bar.name), total=None, note="")
            notes = bar.notes
            if job.coordinator and not job.state.is_final and not job.items:
                notes = [*notes, f"led by {escape_line(job.coordinator)}"]
            if job.items_failed or job.commands_failed or job.bad_records:
                _warn_by_colour(progress)
            progress.update(
                self._bars[bar.name],
                total=bar.total or None,
                completed=bar.done,
                note=", ".join(notes),
            )
        progress.notes = _describe_calls(job)
        progress.start()

    def stop(self, *, erase: bool = False) -> None:
        progress = self._progress
        self._progress = None
        self._bars = {}
        if progress is not None:
            progress.live.transient = erase
            progress.stop()


class Notebook(Display):
    """A notebook display with one progress bar per stage. `host` is the job's `JobHost`."""

    poll_s = BARS_POLL_S

    def __init__(self, host: object) -> None:
        from IPython.display import display  # every notebook has it

        self._host = host
        self._display: Any = display
        self._shown: Any = None
        self._pace = _Pace()

    def update(self, job: JobView) -> None:
        from html import escape

        from peerdisco_common.display import job_state, with_failures

        text = f"{job.name}: {with_failures(job.state.value, job)}"
        title = link_to_job(job.name, job.name, self._host)
        title += escape(f": {with_failures(job_state(job), job)}")
        rows = "".join(map(_format_html_row, _build_bars(job, self._pace)))
        rows += "".join(
            f"<tr><td colspan=3>{escape(line)}</td></tr>" for line in _describe_calls(job)
        )
        content = {
            "text/plain": text,
            "text/html": f"<div>{title}<br>{escape(_failure_hint(job))}<table>{rows}</table></div>",
        }
        if self._shown is None:
            self._shown = self._display(content, raw=True, display_id=True)
        else:
            self._shown.update(content, raw=True)

    def erase(self) -> None:
        if self._shown is not None:
            self._shown.update({"text/plain": "", "text/html": ""}, raw=True)


class _Pace:
    """Estimates how many items a job finishes per second, and its remaining time.

    The rate is averaged over the whole time since this program first saw the job running, because
    slow items finish in bursts.
    """

    def __init__(self) -> None:
        self._since = -math.inf
        self._done_then: int | None = None

    def describe(self, job: JobView) -> list[str]:
        """Return the formatted rate and remaining time, or [] if they are not available."""
        from peerdisco_common.display import rate

        if not job.items or (job.calls and not job.state.is_final):  # these have their own line
            return []
        if job.state.is_final:
            took_s = job.finished_at - job.submitted_at
            return [rate(job.items_done / took_s), span(took_s)] if took_s > 0 else []
        now = time.monotonic()
        is_queued = job.items_done == self._done_then and not job.attempts
        if self._done_then is None or is_queued:
            self._since, self._done_then = now, job.items_done
        if job.items_done <= self._done_then or now <= self._since:
            return []
        per_s = (job.items_done - self._done_then) / (now - self._since)
        return [rate(per_s), f"{span((job.items - job.items_done) / per_s)} left"]


class _Bar(NamedTuple):
    name: str
    done: int
    total: int
    notes: list[str]


def _build_bars(job: JobView, pace: _Pace) -> list[_Bar]:
    """Return a job's progress bars: one for each stage, or a single bar for a map's items.

    An extra bar appears while nodes prepare the job's environment.
    """
    step = escape_line(job.preparing.removeprefix(PREPARING))
    preparing = [_Bar("environment", 0, 0, [step])] if step else []
    if job.items:
        notes = [
            *_format_nonzero(failed=job.items_failed + job.commands_failed),
            *pace.describe(job),
        ]
        return [_Bar("items", job.items_done, job.items, notes), *preparing]
    bars = [
        _Bar(
            stage.name,
            stage.percent or stage.done,
            100 if stage.percent else stage.total,
            _describe_rows(stage, job)
            + [f"{stage.reused} reused"] * may_reuse(job)
            + _format_nonzero(running=stage.running, failed=stage.failed),
        )
        for stage in (*job.sampling, *job.stages)
    ]
    return bars + preparing


def _describe_rows(stage: StageView, job: JobView) -> list[str]:
    """Return the finished rows, the rate and the remaining time of a parallel step."""
    from peerdisco_common.display import row_progress

    phrases = row_progress(stage)
    earlier = takewhile(lambda other: other is not stage, job.stages)
    # Steps overlap, so the earlier stages may have produced only a part of the rows so far.
    rows = stage.rows / prod(other.done / other.total for other in earlier if other.done)
    if stage.running and stage.rows_per_s and rows > stage.rows_done:
        phrases.append(f"{span((rows - stage.rows_done) / stage.rows_per_s)} left")
    return phrases


def _describe_calls(job: JobView) -> list[str]:
    from peerdisco_common.display import call_tally

    lines = []
    for calls in job.calls:
        lines.append(f"calls of {escape_line(calls.function)}: {call_tally(calls, job)}")
        if calls.server_message:
            lines.append(f"last refusal: {escape_line(calls.server_message)}")
    return lines


def _format_nonzero(**counts: int) -> list[str]:
    return [f"{count} {word}" for word, count in counts.items() if count]


def _items_status(job: JobView) -> str:
    from peerdisco_common.display import item_tally

    return f"{_format_state(job)}, {item_tally(job)}" if job.state.is_final else item_tally(job)


def _format_state(job: JobView) -> str:
    from peerdisco_common.display import job_state

    return job_state(job, is_terminal=sys.stderr.isatty())


def _tasks_status(job: JobView) -> str:
    status = _format_state(job)
    stages = () if job.state.is_final else job.sampling or job.stages
    for number, stage in enumerate(stages):
        if stage.total and (stage.running or stage.done or stage.failed):
            status = ", ".join([_format_counts(stage), *_describe_rows(stage, job)])
            busy = [earlier for earlier in stages[:number] if earlier.running or earlier.waiting]
            if busy and stage.pending:  # as when lost outputs are made again
                status += f"; waits for {_format_counts(busy[0])}"
            if stage.rows and stage.running:  # Later steps overlap, and lack most of their rows.
                break
    if job.state.is_final and may_reuse(job):
        status += f", {reuse_tally(job)}"
    return status


def may_reuse(job: JobView) -> bool:
    """Return True if a job can reuse tasks, because it has `cache` or resumes another job."""
    return not job.items and (bool(job.resumes) or job.cache_changes is not None)


def why_nothing_resumed(job: JobView) -> str:
    """Return an explanation if a job with `resume` succeeded but reused no task, or else ''."""
    reused_nothing = job.state.value == "ready" and not any(stage.reused for stage in job.stages)
    if not job.resumes or job.items or not reused_nothing:
        return ""
    return (
        f"nothing was taken over from {job.resumes}: a task is reused only if its inputs have the "
        "same content and names, its outputs still exist, and this release would produce the same "
        "outputs"
    )


def reuse_tally(job: JobView) -> str:
    """Return a phrase with the numbers of tasks that a job reused and ran."""
    reused = sum(stage.reused for stage in job.stages)
    return f"{plural(reused, 'task')} reused, {job.tasks_done - reused} run"


def _format_counts(stage: StageView) -> str:
    return (
        f"[{escape_line(stage.name)}] {stage.pending} pending, {stage.waiting} waiting, "
        f"{stage.running} running, {stage.done} done, {stage.failed} failed"
    ) + (f", {stage.reused} reused" if stage.reused else "")


def _format_html_row(bar: _Bar) -> str:
    from html import escape

    counts = ", ".join([f"{bar.done}/{bar.total}", *map(escape, bar.notes)])
    return (
        f"<tr><td>{escape(escape_line(bar.name))}</td><td><progress value={bar.done} "
        f"max={bar.total or 1}></progress></td><td>{counts}</td></tr>"
    )


def _in_notebook() -> bool:
    return hasattr(_ipython_shell(), "kernel")


def _ipython_shell() -> object:
    return getattr(sys.modules.get("IPython"), "get_ipython", lambda: None)()


def _failure_hint(job: JobView) -> str:
    """Return a hint about where to find a running job's failed attempts, or '' if it has none."""
    if job.state.is_final or not any(stage.failed for stage in job.stages):
        return ""
    return f"Some attempts failed and are being retried; see `peerdisco job events {job.name}`."


def _warn_by_colour(progress: Progress) -> None:
    """Turn the progress bars yellow, to show that some of the work has failed.

    A full green bar would suggest that everything has succeeded.
    """
    from rich.progress import BarColumn, TextColumn

    for column in progress.columns:
        if isinstance(column, BarColumn):
            column.finished_style = "yellow"
        elif isinstance(column, TextColumn) and column.style == "dim":
            column.style = "yellow"


def _new_progress() -> Any:
    # Importing rich takes 0.1 s, so it is imported only when bars are shown.
    from rich.console import Console
    from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn
    from rich.text import Text

    columns = (
        TextColumn("{task.description}", markup=False),
        BarColumn(),
        MofNCompleteColumn(),
        TextColumn("{task.fields[note]}", style="dim", markup=False),
    )
    # Redirect stdout only if it is a terminal, or output meant for a file would go there.
    is_shared = sys.stdout is not None and sys.stdout.isatty()
    # Bypass the EscapingStream: rich adds its own proxy while it draws, and unwraps only one.
    console = Console(file=getattr(sys.stderr, "rich_proxied_file", sys.stderr))

    class WithNotes(Progress):
        notes: Iterable[str] = ()

        def get_renderables(self) -> Iterable[Any]:
            yield from super().get_renderables()
            yield from (Text(note, style="dim") for note in self.notes)

    return WithNotes(*columns, console=console, redirect_stdout=is_shared)
