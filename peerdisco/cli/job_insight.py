"""Why is a job slow? What `job show` says of plans, counters and time, and `job stack`."""

from __future__ import annotations

import sys
import time
from contextlib import suppress
from typing import TYPE_CHECKING

import click

from peerdisco_common.plural import plural
from peerdisco_common.terminal import escape_line, for_stream
from peerdisco_common.units import size, span

if TYPE_CHECKING:
    from peerdisco.cli.output import Printer
    from peerdisco.client.cluster import Cluster
    from peerdisco_common.rest.jobs import JobView
    from peerdisco_common.rest.tasks import Diagnosis

STACKS_MAX = 3
"""How many of the tasks that have run longest `job stack` shows."""


def diagnosis_of(cluster: Cluster, view: JobView) -> Diagnosis | None:
    """What bounds a job; None if that is unclear, or cannot be read now."""
    from peerdisco.client.errors import Refused, Unavailable

    with suppress(Refused, Unavailable):
        return cluster.timeline(view.name).diagnosis
    return None


def show_insight(view: JobView, diagnosis: Diagnosis | None, output: Printer) -> None:
    """Print the descriptions of a job's stages, its counters, and where its time went."""
    from peerdisco_common.rest.tasks import PHASES

    for stage in view.stages:
        lines = [*stage.description.splitlines(), *(f"decided: {one}" for one in stage.decided)]
        if lines:
            output.value(None, "\n  ".join([f"stage {stage.name}:", *map(escape_line, lines)]))
    for name, count in view.counters.items():
        output.value(None, f"counter {name}: {count:{',' if output.fancy else ''}}")
    is_piped = not sys.stdout.isatty()  # scripts read the lines that earlier releases printed
    for stage in view.stages:
        if (stage.description or stage.decided) and stage.done:
            made = f"{stage.name} made {plural(stage.records_out, 'record')}"
            click.echo(for_stream(escape_line(made), sys.stdout), err=is_piped)
    if diagnosis is not None:
        click.echo(for_stream(escape_line(diagnosis.text), sys.stdout), err=is_piped)
    headers = (*PHASES, "CPU", "peak memory")
    rows = [
        (stage.name, *map(span, (*timing.phases.values(), timing.cpu_s)), size(timing.peak_bytes))
        for stage in view.stages
        if (timing := stage.timing)
    ]
    if rows and output.fancy:
        output.table(("Time of", *(one[0].upper() + one[1:] for one in headers)), rows, None)
        return
    for name, *cells in rows:
        figures = ", ".join(map(" ".join, zip(headers, cells, strict=True)))
        click.echo(f"time of {escape_line(name)}: {figures}", err=is_piped)


def show_stacks(
    cluster: Cluster, view: JobView, stage: str | None, task: int | None, output: Printer
) -> None:
    """Print where a task is now, or else those that have run longest."""
    names = [one.name for one in view.sampling or view.stages]
    if stage is not None and stage not in names:
        raise click.UsageError(f"job {view.name} has no stage {stage!r}: use {', '.join(names)}")
    if stage is not None and task is not None:
        wanted = [(stage, task)]
    else:
        running = dict.fromkeys((one.stage, one.task) for one in view.attempts)
        wanted = [one for one in running if stage in (None, one[0])][:STACKS_MAX]
    stacks = [one for of, n in wanted for one in cluster.stacks(view.name, names.index(of), n)]
    if not stacks and not output.json:
        raise click.ClickException(
            f"no {'such ' if stage else ''}task of job {view.name} is running; "
            "`peerdisco job show` says how far it is"
        )
    now = time.time_ns() / 1e9
    texts = (
        f"{names[one.stage]} task {one.task}, on {one.node} for {span(now - one.started_at)}\n"
        + "\n".join(map(escape_line, one.text.splitlines()))
        for one in stacks
    )
    output.value(stacks, "\n\n".join(texts))
