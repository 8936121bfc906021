"""The `job list` command, and the job search that it shares with `job purge`."""

import shutil
import sys
from collections.abc import Sequence
from typing import TYPE_CHECKING

import click

from peerdisco.cli.output import client_command, progress_line
from peerdisco_common.units import size

if TYPE_CHECKING:
    from peerdisco.cli.output import Printer
    from peerdisco.client.cluster import Cluster
    from peerdisco_common.rest.jobs import JobPage, JobSummary

WIDE_COLUMNS = 100
"""On a terminal narrower than this, `job list` omits the Coordinator column."""
WAIT_S = 3.0
"""How long a node may read jobs and their sizes for one page."""
PAGE_MAX = 1000
REASON_CHARACTERS_MAX = 60
"""The longest reason that a terminal shows without `--long`."""
_API_STATES = {"running": "active", "done": "ready"}

state_option = click.option(
    "--state",
    "states",
    type=click.Choice(["running", "done", "failed", "killed", "active", "ready", "dead"]),
    multiple=True,
    callback=lambda _context, _option, states: tuple(map(_API_STATES.get, states, states)),
    help="Select only jobs in this state. Can be repeated. Piped and JSON output use Disco's "
    "names: active (running), ready (done) and dead (failed or killed).",
)
owner_option = click.option(
    "--owner", default="", metavar="USER[@HOST]", help="Only jobs of this owner."
)


@click.command("list")
@click.argument("prefix", default="")
@state_option
@owner_option
@click.option("--name", default="", metavar="TEXT", help="Only jobs whose name contains TEXT.")
@click.option(
    "--text",
    default="",
    help="Like --name, but also search the function, sources, target, query and failure reason.",
)
@click.option(
    "--limit",
    type=click.IntRange(1, PAGE_MAX),
    default=100,
    show_default=True,
    help="Maximum number of jobs.",
)
@click.option(
    "-l",
    "--long",
    is_flag=True,
    help="Include sizes, exact states and failure reasons even when the output is piped.",
)
@click.option("-S", is_flag=True, hidden=True, expose_value=False)  # Disco hid the state without it
@client_command
def list_jobs(
    prefix: str,
    states: tuple[str, ...],
    owner: str,
    name: str,
    text: str,
    limit: int,
    long: bool,
    cluster: Cluster,
    output: Printer,
) -> None:
    """List jobs, newest first.

    The size of a finished job covers its results, uploaded inputs and functions, without counting
    replicas. The exit code is 1 if jobs may be missing.
    """
    from peerdisco.client.errors import Unavailable
    from peerdisco_common.display import job_state, listed_name, moment, with_failures

    page = find_jobs(cluster, prefix, states=states, owner=owner, name=name, text=text, limit=limit)
    headers = ["Job", "State", "Submitted (UTC)", "Owner", "Coordinator", "Done"]
    rows = [
        [
            job.name,
            job.state,
            moment(job.submitted_at),
            job.owner,
            job.coordinator,
            _describe_progress(job),
        ]
        for job in page.jobs
    ]
    if long or sys.stdout.isatty():  # scripts rely on the columns and states that a pipe gets
        has_reasons = long or any(job.reason for job in page.jobs)
        headers += ["Size", *["Reason"] * has_reasons]
        for row, job in zip(rows, page.jobs, strict=True):
            row[1] = job.outcome or job.state
            row += [size(job.bytes), *[job.reason if long else _truncate(job.reason)] * has_reasons]
    if sys.stdout.isatty():
        for row, job in zip(rows, page.jobs, strict=True):
            row[0] = listed_name(job)
            row[1] = with_failures(job_state(job), job)
        if not long and shutil.get_terminal_size().columns < WIDE_COLUMNS:
            place = headers.index("Coordinator")
            for row in (headers, *rows):
                del row[place]
    output.table(headers, rows, page.jobs)
    if page.next:
        are = "may be" if states or owner or text else "are"
        click.echo(f"There {are} older jobs; raise --limit, or give a PREFIX.", err=True)
    if page.incomplete and not page.lacks_only_details:
        raise Unavailable("some nodes do not respond, so jobs may be missing")


def find_jobs(
    cluster: Cluster,
    prefix: str = "",
    *,
    states: Sequence[str] = (),
    owner: str = "",
    name: str = "",
    text: str = "",
    limit: int = sys.maxsize,
    with_sizes: bool = True,
) -> JobPage:
    """Fetch the newest jobs that match, from as many pages as needed."""
    from peerdisco_common.rest.jobs import JobPage

    jobs: list[JobSummary] = []
    is_search = bool(states or owner or text)
    after = ""
    incomplete = False
    has_gaps = False
    with progress_line() as show:
        while True:
            page = cluster.jobs(
                prefix=prefix,
                after=after,
                limit=min(limit - len(jobs), PAGE_MAX),
                state=",".join(states),
                owner=owner,
                name=name,
                text=text,
                wait_s=WAIT_S if with_sizes or is_search else 0,
            )
            jobs += page.jobs
            after = page.next
            incomplete = incomplete or page.incomplete
            has_gaps = has_gaps or (page.incomplete and not page.lacks_only_details)
            is_one_page = limit <= PAGE_MAX and not (is_search or name)
            if not after or len(jobs) >= limit or is_one_page:
                return JobPage(
                    jobs=tuple(jobs),
                    next=after,
                    incomplete=incomplete,
                    lacks_only_details=incomplete and not has_gaps,
                )
            left = f", {page.unsearched:,} to search" if page.unsearched else ""
            show(f"{len(jobs):,} jobs found{left}")


def _truncate(reason: str) -> str:
    is_long = len(reason) > REASON_CHARACTERS_MAX
    return reason[: REASON_CHARACTERS_MAX - 3] + "..." if is_long else reason


def _describe_progress(job: JobSummary) -> str:
    if not job.items:
        from peerdisco_common.display import bad_record_tally

        shows_bad_records = job.bad_records and not (sys.stdout.isatty() and job.state == "ready")
        return f"{job.tasks_done}/{job.tasks}" + (
            f", {bad_record_tally(job)}" if shows_bad_records else ""
        )
    count = job.items_failed + job.commands_failed
    failed = f", {count} failed" if count else ""
    return f"{job.items_done}/{job.items} items{failed}"
