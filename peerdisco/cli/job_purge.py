"""Purges many jobs at once with `job purge`, or automatically with `job retention`."""

import re
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import nullcontext, suppress
from dataclasses import dataclass
from fnmatch import fnmatchcase
from typing import TYPE_CHECKING

import click

from peerdisco.cli.job_lists import find_jobs
from peerdisco.cli.job_questions import offer
from peerdisco.cli.lazy import Group
from peerdisco.cli.output import client_command, progress_line
from peerdisco_common.plural import plural
from peerdisco_common.prefixes import common_prefix
from peerdisco_common.terminal import escape_line
from peerdisco_common.units import duration, size, span

if TYPE_CHECKING:
    from peerdisco.cli.output import Printer
    from peerdisco.client.cluster import Cluster
    from peerdisco_common.rest.jobs import JobSummary
    from peerdisco_common.rest.space import RetentionView

SHOWN_MAX = 10
"""How many jobs the confirmation of a purge lists."""
_WILDCARD = re.compile(r"[*?\[]")


@dataclass(frozen=True, slots=True)
class JobFilter:
    """Selects jobs that match any of the patterns and all of the other given criteria."""

    patterns: Sequence[str]
    states: Sequence[str]
    owner: str
    older_than_s: float | None

    def has(self, job: JobSummary, now: float) -> bool:
        """Return True if a job matches this filter's name patterns and age limit.

        The job's state and owner are not checked here.
        """
        since = max(job.finished_at, job.submitted_at)
        if self.older_than_s is not None and not 0 < since < now - self.older_than_s:
            return False
        return not self.patterns or any(_matches(job.name, pattern) for pattern in self.patterns)


def _matches(name: str, pattern: str) -> bool:
    """Return True if a job's name matches a glob pattern.

    The name's `@` suffix is ignored, unless the pattern contains `@` too.
    """
    return fnmatchcase(name if "@" in pattern else name.partition("@")[0], pattern)


def is_pattern(name: str) -> bool:
    """Return True if an argument is a glob pattern instead of a job name or `@?TEXT`."""
    return not name.startswith("@?") and _WILDCARD.search(name) is not None


def purge_selected(
    selection: JobFilter,
    cluster: Cluster,
    output: Printer,
    *,
    with_jobs: bool,
    dry_run: bool,
    yes: bool,
) -> None:
    """Purge the selected jobs, except those that others need."""
    asks = not yes and not dry_run and sys.stdin.isatty()
    jobs = _without_needed(_select_jobs(selection, cluster, with_sizes=asks or dry_run), cluster)
    if not jobs:
        click.echo("No jobs to purge.", err=True)
        return
    if asks:
        _confirm(jobs)
        if jobs[0].outcome is not None:  # the user may have taken hours to confirm
            jobs = _without_needed(jobs, cluster)
    names = [job.name for job in jobs]
    own_jobs = choose_jobs_of_runs(names, cluster, with_jobs=with_jobs, yes=yes or dry_run)
    # The runs go last, so that an interrupted command can still find their jobs.
    purge_jobs([job.name for job in own_jobs], cluster, output, dry_run=dry_run)
    purge_jobs(names, cluster, output, dry_run=dry_run)
    if dry_run:
        amount = _describe_amount([*own_jobs, *jobs])
        click.echo(f"Would purge {amount}; nothing was changed.", err=True)


def choose_jobs_of_runs(
    names: Sequence[str], cluster: Cluster, *, with_jobs: bool, yes: bool
) -> list[JobSummary]:
    """Return the jobs to purge together with the runs among `names`, and ask on a terminal."""
    from peerdisco.client.errors import Refused, Unavailable
    from peerdisco_common.display import few

    jobs: list[JobSummary] = []
    # A mere offer must not keep a damaged job from being purged.
    with nullcontext() if with_jobs else suppress(Refused, Unavailable):
        jobs += _find_jobs_of_runs(names, cluster)
    if not jobs:
        return []
    amount = f"{plural(len(jobs), 'job')} ({few([job.name for job in jobs])})"
    if with_jobs or (not yes and offer(f"Also purge the {amount} that the program submitted?")):
        return _without_needed(jobs, cluster)
    notice = f"Keeping the {amount} that the program submitted; see --with-jobs."
    click.echo(escape_line(notice), err=True)
    return []


def _find_jobs_of_runs(names: Sequence[str], cluster: Cluster) -> Iterator[JobSummary]:
    """Yield the jobs of the runs among `names`, except those that have outlived their run."""
    from peerdisco.client.ddfs import DDFS
    from peerdisco.client.errors import NotFound
    from peerdisco.client.runs.run import Run
    from peerdisco.spec.reports.run_logs import journal_tag

    chosen = frozenset(names)
    # Only runs have journals, and one listing is cheaper than a request for each job.
    journals = frozenset(DDFS(cluster).list(journal_tag(common_prefix(names))))
    for run in (name for name in names if journal_tag(name) in journals):
        has_ended = cluster.job(run).state.is_final
        for name in dict.fromkeys(Run(run, cluster).details().jobs):
            with suppress(NotFound):
                job = cluster.job(name)
                is_left_running = has_ended and not job.state.is_final
                if job.parent_run == run and name not in chosen and not is_left_running:
                    yield job


def purge_jobs(names: Sequence[str], cluster: Cluster, output: Printer, *, dry_run: bool) -> None:
    """Purge the named jobs, and print their names."""
    from peerdisco_common.rest.space import PURGES_MAX

    if dry_run:
        for name in names:
            output.value({"would_purge": name}, f"would purge {name}")
        return
    with progress_line() as show:
        for done in range(0, len(names), PURGES_MAX):
            show(f"{done:,} of {len(names):,} jobs purged")
            batch = names[done : done + PURGES_MAX]
            cluster.purge_all(batch)
            show("")
            for name in batch:
                _report_purge(name, cluster, output)


def _report_purge(name: str, cluster: Cluster, output: Printer) -> None:
    """Print that a job was purged.

    If the purge must wait for the program that submitted the job, a terminal shows that instead.
    """
    from peerdisco.client.errors import NotFound, Unavailable

    text = f"purged {name}"
    if sys.stdout.isatty():
        with suppress(NotFound, Unavailable):
            if run := cluster.job(name).parent_run:
                text = escape_line(f"{name} will be purged when its run {run} ends")
    output.value({"purged": name}, text)


def _select_jobs(selection: JobFilter, cluster: Cluster, *, with_sizes: bool) -> list[JobSummary]:
    from peerdisco.client.errors import Unavailable

    prefix = _WILDCARD.split(selection.patterns[0])[0] if len(selection.patterns) == 1 else ""
    page = find_jobs(
        cluster, prefix, states=selection.states, owner=selection.owner, with_sizes=with_sizes
    )
    # A job without details counts as active, although it may have ended.
    if page.incomplete and (not page.lacks_only_details or "active" in selection.states):
        raise Unavailable(
            "cannot list all jobs, so none was purged: see `peerdisco status` and try again, or "
            "give full names"
        )
    now = time.time_ns() / 1e9
    jobs = [job for job in page.jobs if selection.has(job, now)]
    chosen = [job for job in jobs if job.state.is_final or "active" in selection.states]
    if active := len(jobs) - len(chosen):
        word = "running" if sys.stderr.isatty() else "active"
        click.echo(f"Keeping {plural(active, f'{word} job')}; see --state {word}.", err=True)
    return chosen


def _without_needed(jobs: list[JobSummary], cluster: Cluster) -> list[JobSummary]:
    if not jobs:
        return jobs
    with progress_line() as show:
        show("checking which jobs are still needed")
        needed = cluster.needed_jobs([job.name for job in jobs])
    for name, reason in needed.items():
        click.echo(
            escape_line(f"Keeping {name}: {reason}. To purge it anyway, pass only its name."),
            err=True,
        )
    return [job for job in jobs if job.name not in needed]


def _confirm(jobs: Sequence[JobSummary]) -> None:
    from peerdisco_common.display import job_state, listed_name, with_failures

    for job in jobs[:SHOWN_MAX]:
        state = with_failures(
            job_state(job) if sys.stderr.isatty() else job.outcome or job.state, job
        )
        click.echo(escape_line(f"  {listed_name(job)}  {state}  {job.owner}"), err=True)
    if len(jobs) > SHOWN_MAX:
        click.echo(f"  and {len(jobs) - SHOWN_MAX:,} older ones; --dry-run lists all", err=True)
    click.confirm(
        f"Purge {_describe_amount(jobs)}? This deletes their results, their printed output and "
        "the files that they have left, and cannot be undone.",
        abort=True,
        err=True,
    )


def _describe_amount(jobs: Sequence[JobSummary]) -> str:

    known = [job.bytes for job in jobs if job.bytes >= 0]
    at_least = "" if len(known) == len(jobs) else "at least "
    return plural(len(jobs), "job") + (f" with {at_least}{size(sum(known))}" if known else "")


@click.group(cls=Group)
def retention() -> None:
    """Purge finished jobs automatically, by age or by count.

    The retention policy applies to the whole cluster, and is off by default. Saved results are
    always kept, and so are jobs that other jobs or tags depend on.
    """


@retention.command("show")
@client_command
def show_retention(cluster: Cluster, output: Printer) -> None:
    """Show the limits, and what the latest check has purged."""
    from peerdisco_common.display import moment

    view = cluster.retention()
    lines = [_describe_policy(view)]
    if view.swept_at:
        done = f"{plural(view.purged, 'job')} purged, {view.spared} kept because others need them"
        lines.append(f"last check at {moment(view.swept_at)} UTC: {done}")
    elif view.max_age_s or view.max_jobs:
        lines.append("not checked yet: that takes a few minutes, and all nodes must be upgraded")
    if view.problem:
        lines.append(f"postponed: {view.problem}")
    output.value(view, "\n".join(lines))


@retention.command("set")
@click.option(
    "--max-age", type=duration, help="Purge jobs that ended more than this long ago, such as 30d."
)
@click.option("--max-jobs", type=click.IntRange(1), help="Maximum number of ended jobs to keep.")
@client_command
def set_retention(
    max_age: float | None, max_jobs: int | None, cluster: Cluster, output: Printer
) -> None:
    """Replace the limits. A job is purged when it exceeds either of them."""
    if max_age is None and max_jobs is None:
        raise click.UsageError("specify --max-age, --max-jobs, or both")
    view = cluster.set_retention(max_age_s=max_age, max_jobs=max_jobs)
    output.value(view, f"{_describe_policy(view)}, beginning within a few minutes")


@retention.command()
@client_command
def off(cluster: Cluster, output: Printer) -> None:
    """Keep all jobs until they are purged by hand."""
    view = cluster.set_retention()
    output.value(view, _describe_policy(view))


def _describe_policy(view: RetentionView) -> str:

    age = re.sub(r" 0 \w+$", "", span(view.max_age_s or 0))  # not `30 d 0 h`
    limits = [f"{age} after their end"] if view.max_age_s else []
    limits += [f"when {view.max_jobs:,} newer ones have ended"] if view.max_jobs else []
    if not limits:
        return "retention is off: jobs stay until they are purged"
    return f"jobs are purged {', or '.join(limits)}"
