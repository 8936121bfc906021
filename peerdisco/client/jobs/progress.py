"""Shows a job's progress: bars in a terminal or a notebook, elsewhere a line for each change.

Everything goes to standard error, so that it does not mix with the program's output. Only `json`
writes to standard output, one job status per line.
"""

from __future__ import annotations

import os
import re
import sys
from collections.abc import Container, Iterable, Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any, Protocol

import msgspec

from peerdisco.messages import KEYS_APART
from peerdisco.terminal import escape_line, for_stream

if TYPE_CHECKING:
    from rich.progress import Progress, TaskID

    from peerdisco_webui.rest.jobs import EventView, JobView, StageView

Show = bool | str | None
"""False: nothing. True: text. "nocolor": lines. "json": JSON. None: as PEERDISCO_SHOW says,
or else Disco's DISCO_EVENTS."""

_TASK_WARNING = re.compile(r"WARNING: (?!\[|node lost)")
_PRINTED = re.compile(r"MSG: \[[^]]*\] (.*)", re.DOTALL)


class Display(Protocol):
    """Shows the statuses of one job."""

    def update(self, job: JobView) -> None:
        """Show a newer status."""


@contextmanager
def display(show: Show) -> Iterator[Display | None]:
    """The display that was asked for; None for none."""
    configured = os.environ.get("PEERDISCO_SHOW", os.environ.get("DISCO_EVENTS", ""))
    wanted = configured if show is None else show
    if not wanted:
        yield None
    elif wanted == "json":
        yield JsonLines()
    elif wanted != "nocolor" and _in_notebook():
        yield Notebook()
    elif wanted == "nocolor" or not sys.stderr.isatty() or "NO_COLOR" in os.environ:
        yield Lines()
    else:
        with _bars() as bars:
            yield bars


def show_printed(events: Iterable[EventView]) -> None:
    """Write what tasks have printed; a line that several have printed only once."""
    found = (_PRINTED.fullmatch(event.text) for event in events)
    for line in dict.fromkeys(one[1] for one in found if one):
        sys.stderr.write(for_stream(line, sys.stderr) + "\n")


def show_warnings(events: Iterable[EventView]) -> None:
    """Write the warnings of tasks, but not those about failures that the job has overcome."""
    for event in events:
        if event.node and _TASK_WARNING.match(event.text) and KEYS_APART not in event.text:
            sys.stderr.write(for_stream(event.text, sys.stderr) + "\n")


def show_forecasts(job: JobView, shown: Container[str]) -> None:
    """Write the new warnings of a job's status, whether or not its progress is shown."""
    forecasts = () if job.state.value == "ready" else job.forecasts
    for text in (*forecasts, *job.warnings):
        if text not in shown:
            sys.stderr.write(f"peerdisco: job {job.name}: {escape_line(text)}\n")
            sys.stderr.flush()


class JsonLines:
    """One JSON object for each status, on standard output."""

    def update(self, job: JobView) -> None:
        sys.stdout.write(msgspec.json.encode(job).decode() + "\n")
        sys.stdout.flush()


class Lines:
    """One line for each change of the job's state or of its task counts."""

    def __init__(self) -> None:
        self._last = ""
        self._hint = ""

    def update(self, job: JobView) -> None:
        if not self._last:
            sys.stderr.write(f"{job.name}\n")
        line = f"Status: {job.state.value}"
        stages = job.sampling or job.stages
        for number, stage in enumerate(stages):
            if stage.total and (stage.running or stage.done or stage.failed):
                line = f"Status: {_counts(stage)}"
                busy = [one for one in stages[:number] if one.running or one.waiting]
                if busy and stage.pending:  # as when lost outputs are made again
                    line += f"; waits for {_counts(busy[0])}"
        if job.state.is_final:
            line = f"Status: {job.state.value}"
        if line != self._last:
            sys.stderr.write(line + "\n")
            sys.stderr.flush()
        self._last = line
        if not self._hint and (hint := _hint(job)):
            sys.stderr.write(hint + "\n")
            self._hint = hint


class Bars:
    """One bar for each stage."""

    def __init__(self, progress: Progress) -> None:
        self._progress = progress
        self._bars: dict[str, TaskID] = {}
        self._hint = ""

    def update(self, job: JobView) -> None:
        if not self._bars:
            self._progress.console.print(job.name, highlight=False, markup=False)
        if not self._hint and (hint := _hint(job)):
            self._progress.console.print(hint, highlight=False, markup=False, soft_wrap=True)
            self._hint = hint
        stages = (*job.sampling, *job.stages)
        for name in self._bars.keys() - {stage.name for stage in stages}:
            self._progress.remove_task(self._bars.pop(name))
        for stage in stages:
            if stage.name not in self._bars:
                self._bars[stage.name] = self._progress.add_task(
                    escape_line(stage.name), total=None, note=""
                )
            note = f"{stage.running} running" if stage.running else ""
            if stage.failed:
                note += f"{', ' if note else ''}{stage.failed} failed"
            if job.coordinator and not job.state.is_final:
                note += f"{', ' if note else ''}led by {escape_line(job.coordinator)}"
            self._progress.update(
                self._bars[stage.name],
                total=stage.total or None,
                completed=stage.done,
                note=note,
            )


class Notebook:
    """The same bars below the cell of a notebook."""

    def __init__(self) -> None:
        from IPython.display import display  # every notebook has it

        self._display: Any = display
        self._shown: Any = None

    def update(self, job: JobView) -> None:
        from html import escape

        text = f"{job.name}: {job.state.value}"
        rows = "".join(map(_row, (*job.sampling, *job.stages)))
        content = {
            "text/plain": text,
            "text/html": f"<div>{escape(text)}<br>{escape(_hint(job))}<table>{rows}</table></div>",
        }
        if self._shown is None:
            self._shown = self._display(content, raw=True, display_id=True)
        else:
            self._shown.update(content, raw=True)


def _counts(stage: StageView) -> str:
    return (
        f"[{escape_line(stage.name)}] {stage.pending} pending, {stage.waiting} waiting, "
        f"{stage.running} running, {stage.done} done, {stage.failed} failed"
    )


def _row(stage: StageView) -> str:
    """A stage as a row of an HTML table."""
    from html import escape

    counts = f"{stage.done}/{stage.total}" + f", {stage.running} running" * bool(stage.running)
    counts += f", {stage.failed} failed" * bool(stage.failed)
    return (
        f"<tr><td>{escape(escape_line(stage.name))}</td><td><progress value={stage.done} "
        f"max={stage.total or 1}></progress></td><td>{counts}</td></tr>"
    )


def _in_notebook() -> bool:
    """Whether this process is the kernel of a notebook."""
    shell = getattr(sys.modules.get("IPython"), "get_ipython", lambda: None)()
    return hasattr(shell, "kernel")


def _hint(job: JobView) -> str:
    """A pointer to the events of a job with failed attempts; else empty."""
    if job.state.is_final or not any(stage.failed for stage in job.stages):
        return ""
    return f"Some attempts failed and are being retried; see `peerdisco job events {job.name}`."


@contextmanager
def _bars() -> Iterator[Bars]:
    # Importing rich takes 0.1 s, so it is imported only when bars are shown.
    from rich.console import Console
    from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn

    columns = (
        TextColumn("{task.description}", markup=False),
        BarColumn(),
        MofNCompleteColumn(),
        TextColumn("{task.fields[note]}", style="dim", markup=False),
    )
    with Progress(*columns, console=Console(stderr=True)) as progress:
        yield Bars(progress)
