"""Prints a job's plans, counters, timings and stack traces, for `job show` and `job stack`."""

import shlex
import time
from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING

import click

from peerdisco_common.plural import plural
from peerdisco_common.terminal import escape_line
from peerdisco_common.units import brief_span, size, span

if TYPE_CHECKING:
    from peerdisco.cli.output import Printer
    from peerdisco.client.cluster import Cluster
    from peerdisco_common.rest.jobs import JobView, PlanStepView
    from peerdisco_common.rest.tasks import JobTimeline

STACKS_MAX = 3
"""The number of longest-running tasks that `job stack` shows by default."""


def timeline_of(cluster: Cluster, view: JobView) -> JobTimeline:
    """Return a job's timeline, or an empty timeline if it is currently unavailable."""
    from peerdisco.client.errors import Refused, Unavailable
    from peerdisco_common.rest.tasks import JobTimeline

    with suppress(Refused, Unavailable):
        return cluster.timeline(view.name)
    return JobTimeline(at=time.time_ns() / 1e9)


def plan_of(cluster: Cluster, view: JobView) -> tuple[PlanStepView, ...]:
    """Return the steps of a query with their times, or nothing if they are unavailable."""
    from peerdisco.client.errors import Refused, Unavailable
    from peerdisco.client.request_parts import job_path
    from peerdisco_common.rest.job_details import JobDescription

    if any(stage.description for stage in view.stages):
        with suppress(Refused, Unavailable):
            path = f"{job_path(view.name)}/description"
            return cluster.session.call("GET", path, JobDescription, query={"limit": 1}).plan
    return ()


def show_steps(plan: Sequence[PlanStepView]) -> None:
    """Print the time and the rows of each step of a query, and mark the steps that have failed."""
    if not any(step.time_s or step.has_failed for step in plan):
        return
    timed_with: dict[int, int] = {}
    for index, step in reversed(list(enumerate(plan))):
        last = timed_with.get(index, index) if step.is_fused else index
        timed_with.update(dict.fromkeys(step.inputs, last))
    print_line("steps, with their times in all finished tasks:")
    for index, step in enumerate(plan):
        spent = brief_span(step.time_s) if step.time_s else ""
        if step.is_fused:
            spent = f"in step {timed_with[index] + 1}"
        failure = "FAILED: " if step.has_failed else ""
        rows = "" if step.rows is None else f" (rows: {step.rows:,})"
        print_line(f"{index + 1:4} {spent:>11}  {failure}{step.text}{rows}")


def insight_keys(view: JobView, timeline: JobTimeline) -> dict[str, object]:
    """Return the fields that `job show --json` adds to a job's status."""
    from peerdisco_common.display import standing_out

    return {
        "diagnosis": timeline.diagnosis,
        "duration_s": _duration_s(view, timeline),
        "slow": [task for _, task in standing_out(enumerate(timeline.stages))],
        "usage": timeline.usage,
        "waiting": timeline.waiting,
    }


def print_line(line: str) -> None:
    """Print a line of `job show`, with its control characters escaped."""
    click.echo(escape_line(line))


def show_insight(view: JobView, timeline: JobTimeline, output: Printer) -> None:
    """Print the descriptions of a job's stages, its counters, and where its time went."""
    from peerdisco_common.display import call_limits, call_tally
    from peerdisco_common.rest.tasks import PHASES

    for stage in view.stages:
        lines = [
            *stage.description.splitlines(),
            *(f"decided: {decision}" for decision in stage.decided),
        ]
        if lines:
            output.value(None, "\n  ".join([f"stage {stage.name}:", *map(escape_line, lines)]))
    for calls in view.calls:
        line = f"calls of {calls.function} ({call_limits(calls)}): {call_tally(calls, view)}"
        output.value(None, escape_line(line))
        if calls.server_message:
            output.value(None, f"  last refusal: {escape_line(calls.server_message)}")
    for name, count in view.counters.items():
        output.value(None, f"counter {name}: {count:{',' if output.fancy else ''}}")
    for line in filter(None, _sentences(view, timeline)):
        print_line(line)
    headers = (*PHASES, "CPU", "peak memory")
    rows = [
        (stage.name, *map(span, (*timing.phases.values(), timing.cpu_s)), size(timing.peak_bytes))
        for stage in view.stages
        if (timing := stage.timing)
    ]
    if rows and output.fancy:
        output.table(
            ("Time of", *(header[0].upper() + header[1:] for header in headers)), rows, None
        )
        return
    for name, *cells in rows:
        figures = ", ".join(map(" ".join, zip(headers, cells, strict=True)))
        print_line(f"time of {name}: {figures}")


def _sentences(view: JobView, timeline: JobTimeline) -> Iterator[str]:
    from peerdisco_common.display import describe_loss, skew, standing_out

    if (duration_s := _duration_s(view, timeline)) is not None:
        yield f"{'took' if view.state.is_final else 'running for'} {brief_span(duration_s)}"
    yield from (describe_loss(loss, view) for loss in view.losses)
    if skipped := sum(stage.skipped for stage in view.stages):
        yield (
            f"The results are incomplete: the job skipped the input of "
            f"{plural(skipped, 'failed task')}, as max_failed_inputs allows. The table counts such "
            "tasks as done."
        )
    for stage in view.stages:
        if (stage.description or stage.decided) and stage.done:
            yield f"{stage.name} made {plural(stage.records_out, 'record')}"
    yield timeline.usage.text if timeline.usage else ""
    yield timeline.diagnosis.text if timeline.diagnosis else ""
    yield timeline.waiting
    slow = [task for _, task in standing_out(enumerate(timeline.stages))]
    yield from (f"{outlier.stage} task {outlier.task} {skew(outlier)}" for outlier in slow)
    if slow and slow[0].running:
        words = shlex.join([view.name, slow[0].stage, str(slow[0].task)])
        yield f"`peerdisco job stack {words}` shows where it is"


def _duration_s(view: JobView, timeline: JobTimeline) -> float | None:
    until = view.finished_at if view.state.is_final else timeline.at
    return max(0.0, until - view.submitted_at) if until and view.submitted_at else None


def show_stacks(
    cluster: Cluster, view: JobView, stage: str | None, task: int | None, output: Printer
) -> None:
    """Print the stack traces of one task, or by default of the longest-running tasks."""
    names = [entry.name for entry in view.sampling or view.stages]
    if stage is not None and stage not in names:
        raise click.UsageError(f"job {view.name} has no stage {stage!r}: use {', '.join(names)}")
    if stage is not None and task is not None:
        wanted = [(stage, task)]
    else:
        running = dict.fromkeys((attempt.stage, attempt.task) for attempt in view.attempts)
        wanted = [(name, number) for name, number in running if stage in (None, name)][:STACKS_MAX]
    stacks = [
        stack
        for name, number in wanted
        for stack in cluster.stacks(view.name, names.index(name), number)
    ]
    if not stacks and not output.json:
        raise click.ClickException(
            f"no {'such ' if stage else ''}task of job {view.name} is running; "
            "`peerdisco job show` shows its progress"
        )
    now = time.time_ns() / 1e9
    texts = (
        f"{names[stack.stage]} task {stack.task}, on {stack.node} "
        f"for {span(now - stack.started_at)}\n"
        + "\n".join(map(escape_line, stack.text.splitlines()))
        for stack in stacks
    )
    output.value(stacks, "\n\n".join(texts))


def show_run(view: JobView, cluster: Cluster) -> None:
    """Print how a job relates to a program that was started with `peerdisco run`.

    For the run itself, this prints its program and its jobs. For a job that a run has submitted,
    this prints the run's name.
    """
    if view.parent_run:
        click.echo(f"submitted by the run {escape_line(view.parent_run)}")
    if view.program:
        from peerdisco.client.runs.run import Run

        click.echo(f"program: {escape_line(view.program)}")
        details = Run(view.name, cluster).details()
        for name in details.jobs:
            click.echo(f"submitted {escape_line(name)}")
        fetching = f" and fetch its {plural(details.files, 'file')}" if details.files else ""
        click.echo(f"To print its output{fetching}: peerdisco run --attach {view.name}")
