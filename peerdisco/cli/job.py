"""The `peerdisco job` commands."""

import sys
import time
from contextlib import suppress
from typing import TYPE_CHECKING, Any

import click
import msgspec

from peerdisco.cli.job_insight import (
    insight_keys,
    plan_of,
    print_line,
    show_insight,
    show_run,
    show_stacks,
    show_steps,
    timeline_of,
)
from peerdisco.cli.job_lists import list_jobs, owner_option, state_option
from peerdisco.cli.job_logs import print_job_output, print_run_output
from peerdisco.cli.job_names import check_named, resolve_job
from peerdisco.cli.job_purge import (
    JobFilter,
    choose_jobs_of_runs,
    is_pattern,
    purge_jobs,
    purge_selected,
    retention,
)
from peerdisco.cli.job_questions import confirm_and_rerun, confirm_other_owner, yes_option
from peerdisco.cli.job_submit import read_input_list, submit
from peerdisco.cli.lazy import Group
from peerdisco.cli.output import client_command
from peerdisco.cli.stream import stream
from peerdisco.spec.shuffle.sampling import STAGE_NAMES
from peerdisco_common.terminal import escape_line
from peerdisco_common.units import duration, size, span
from peerdisco_common.urls import mask_web_logins

if TYPE_CHECKING:
    from peerdisco.cli.output import Printer
    from peerdisco.client.cluster import Cluster


_GIVEN = click.core.ParameterSource.COMMANDLINE


@click.group(cls=Group)
def job() -> None:
    """Submit, watch and stop jobs.

    Instead of a job name, you can pass @ for the newest job, or @?TEXT for the newest job whose
    name contains TEXT. Read-only commands also accept the part of a name before the @, if only one
    job matches. On a terminal, `kill` and `purge` ask first if @ selects another user's job.
    """


job.add_command(list_jobs)
job.add_command(retention)
job.add_command(stream)
job.add_command(submit)


@job.command()
@click.argument("name")
@client_command
def show(name: str, cluster: Cluster, output: Printer) -> None:
    """Show the stages, counters, times and error of a job."""
    from peerdisco.client.errors import JobError, Unavailable
    from peerdisco.client.jobs.progress import may_reuse, reuse_tally, why_nothing_resumed
    from peerdisco_common.display import (
        bad_record_tally,
        item_tally,
        job_state,
        moment,
        resume_hint,
        with_failures,
    )

    view = cluster.job(resolve_job(cluster, name))
    timeline = timeline_of(cluster, view)
    plan = plan_of(cluster, view)
    if output.json:
        output.value({**msgspec.to_builtins(view), **insight_keys(view, timeline), "plan": plan})
        return
    state = with_failures(job_state(view), view) if sys.stdout.isatty() else view.state.value
    click.echo(f"{view.name}\n{state}, submitted {moment(view.submitted_at)} UTC")
    if view.function and output.fancy:
        click.echo(f"function: {escape_line(view.function)}")
    if not view.state.is_final:
        click.echo(f"coordinator: {view.coordinator or 'none at the moment'}")
    if view.items:
        click.echo(f"{item_tally(view)}; the tasks created for them so far:")
    rows = [
        (stage.name, stage.pending, stage.waiting, stage.running, stage.done, stage.failed)
        for stage in (*view.sampling, *view.stages)
    ]
    headers = ("Stage", "Pending", "Waiting", "Running", "Done", "Failed attempts")
    output.table(headers, rows, None)
    show_insight(view, timeline, output)
    show_steps(plan)
    if view.bad_records:
        click.echo(f"{bad_record_tally(view)} skipped; see `peerdisco job bad-records {view.name}`")
    show_run(view, cluster)
    if view.resumes:
        click.echo(f"resumes {view.resumes}")
    if may_reuse(view):
        click.echo("\n".join([reuse_tally(view), *map(escape_line, view.cache_changes or ())]))
    if view.error is not None:
        click.echo(str(JobError(view.name, view.error.message, view.error)))
    if reason := why_nothing_resumed(view):
        print_line(reason)
    now = time.time_ns() / 1e9
    if view.resumable_until > now:
        hint = resume_hint(view, now, in_shell=True)
        with suppress(Unavailable):
            if not cluster.resumable_stages(view.name):  # the outputs were dropped
                return
            if obstacle := view.resume_obstacle:
                print_line(f"Its finished tasks cannot be taken over, since {obstacle}.")
                return
        if hint:
            click.echo(hint)


@job.command()
@click.argument("name")
@click.argument("stage", required=False)
@click.argument("task", type=click.IntRange(0), required=False)
@client_command
def stack(
    name: str, stage: str | None, task: int | None, cluster: Cluster, output: Printer
) -> None:
    """Show stack traces of running tasks.

    The tasks are not interrupted. TASK is a task number within STAGE. By default, the three
    longest-running tasks are shown.
    """
    show_stacks(cluster, cluster.job(resolve_job(cluster, name)), stage, task, output)


@job.command()
@click.argument("name")
@click.argument("stage", required=False)
@click.option(
    "--only",
    type=click.Choice(["all", "running", "failed", "slowest"]),
    default="all",
    help="Show only running tasks or tasks with failed attempts, or show the slowest tasks first.",
)
@click.option("--first", type=click.IntRange(0), default=0, help="Number of tasks to skip.")
@click.option(
    "--limit",
    type=click.IntRange(1, 1000),
    default=100,
    show_default=True,
    help="Maximum number of tasks.",
)
@client_command
def tasks(
    name: str,
    stage: str | None,
    only: str,
    first: int,
    limit: int,
    cluster: Cluster,
    output: Printer,
) -> None:
    """Show the tasks of a job's STAGE. The default is the first stage."""
    from peerdisco_common.display import many

    view = cluster.job(resolve_job(cluster, name))
    names = [entry.name for entry in view.sampling or view.stages]
    if stage is not None and stage not in names:
        reason = f"has no stage {stage!r}"
        if view.sampling:
            reason = f"has only sampled its keys, so it {reason} yet"
        elif view.ranges and stage in STAGE_NAMES:
            reason = f"has sampled its keys, and {stage!r} remains only in its events"
        raise click.UsageError(f"job {view.name} {reason}: use {', '.join(names)}")
    number = names.index(stage) if stage is not None else 0
    page = cluster.tasks(view.name, number, only=only, first=first, limit=limit)
    rows = [
        (
            task.task,
            "reused" if task.made_by else task.state.value,
            mask_web_logins(task.input),
            size(task.bytes_in or -1),
            task.node,
            span(task.finished_at - task.started_at) if task.finished_at else "",
            task.attempts,
            many(task.records_in),
            many(task.records_out),
            size(task.bytes_out),
        )
        for task in page.tasks
    ]
    headers = ("Task", "State", "Input", "Size", "Node", "Duration", "Attempts", "Records in")
    output.table((*headers, "Records out", "Output"), rows, page)
    if page.next >= 0:
        click.echo(
            f"{many(page.total)} tasks in total; continue with --first {page.next}", err=True
        )


@job.command("bad-records")
@click.argument("name")
@client_command
def bad_records(name: str, cluster: Cluster, output: Printer) -> None:
    """List the first 1,000 records that a job has skipped."""
    report = cluster.bad_records(resolve_job(cluster, name))
    rows = [
        (record.file, record.line or record.row or "", record.error, record.text, record.code)
        for record in report.records
    ]
    output.table(("File", "Line or row", "Error", "Record", "Raised at"), rows, report)
    if not output.json:
        click.echo(f"{report.total:,} in total", err=True)


@job.command()
@click.argument("name")
@yes_option
@client_command
def rerun(name: str, yes: bool, cluster: Cluster, output: Printer) -> None:
    """Submit a copy of a job with the same inputs.

    On a terminal, the command asks before it repeats an append or a run, and before it replaces a
    table that may have changed since. In a script, such a replacement needs --yes. A scheduled run
    is refused: use `schedule trigger`.
    """
    full_name = resolve_job(cluster, name, only_reads=False)
    new_name = (
        cluster.rerun(full_name, force=True) if yes else confirm_and_rerun(cluster, full_name)
    )
    output.value({"name": new_name}, new_name)


@job.command()
@click.argument("name")
@click.option("-o", "--offset", type=click.IntRange(0), default=0, help="Number of events to skip.")
@client_command
def events(name: str, offset: int, cluster: Cluster, output: Printer) -> None:
    """Show the events of a job and what its functions printed."""
    from peerdisco_common.display import moment

    history = cluster.events(resolve_job(cluster, name), after=offset)
    lines = (
        f"{moment(event.at)}\t{event.node}\t{mask_web_logins(event.text)}" for event in history
    )
    output.value(history, "\n".join(lines))


@job.command()
@click.argument("name")
@click.option("-f", "--follow", is_flag=True, help="Keep printing until the job ends.")
@click.option("--timestamps", is_flag=True, help="Begin each line with its time in UTC.")
@client_command
def logs(name: str, follow: bool, timestamps: bool, cluster: Cluster, output: Printer) -> None:
    """Print the output of a run or of a job's tasks.

    A job keeps at most its last 200 lines. The exit code does not depend on the job's outcome.
    """
    from peerdisco.client.runs.run import Run

    view = cluster.job(resolve_job(cluster, name))
    if view.program:
        print_run_output(Run(view.name, cluster), output, follow=follow, timestamps=timestamps)
        return
    print_job_output(cluster, view, output, follow=follow, timestamps=timestamps)
    if view.error is not None:
        click.echo(f"To see why the job has ended: peerdisco job show {view.name}", err=True)


@job.command()
@click.argument("name")
@click.option("--timeout", type=click.FloatRange(0), help="Maximum time to wait, in seconds.")
@client_command
def wait(name: str, timeout: float | None, cluster: Cluster, output: Printer) -> None:
    """Wait until a job ends, then print the URLs of its results."""
    from peerdisco.client.job import Job

    waiting = Job(resolve_job(cluster, name), cluster)
    output.urls(waiting.wait(show=not output.json, timeout=timeout))


@job.command()
@click.argument("name")
@click.option("--records", is_flag=True, help="Print the records, one key and value per line.")
@client_command
def results(name: str, records: bool, cluster: Cluster, output: Printer) -> None:
    """Print the result URLs of a finished job, or the records.

    With --records and --json, each line is a record as a JSON array. Bytes become base64, and other
    types that JSON lacks become text.
    """
    from peerdisco.client.job import Job

    urls = Job(resolve_job(cluster, name), cluster).wait(show=False, timeout=0)
    if records:
        output.records(urls)
    else:
        output.urls(urls)


@job.command()
@click.argument("name")
@click.option("-S", "--stage", default="map", show_default=True, help="Name of the stage.")
@client_command
def stageresults(name: str, stage: str, cluster: Cluster, output: Printer) -> None:
    """Print the output URLs of a finished stage.

    Another job can read these URLs, even if this job has failed.
    """
    from peerdisco.client.job import Job

    output.urls(Job(resolve_job(cluster, name), cluster).stageresults(stage))


@job.command("files")
@click.argument("name")
@client_command
def fetch_files(name: str, cluster: Cluster, output: Printer) -> None:
    """Download the files that a job or a run has left.

    The command creates a folder with the job's name, and prints its path.
    """
    from peerdisco.client.job import Job
    from peerdisco.client.runs.run import Run

    name = resolve_job(cluster, name)
    folder = (Run if cluster.job(name).program else Job)(name, cluster).fetch_files()
    if folder is None:
        raise click.ClickException(f"the job {name} has left no files that this token may read")
    output.value({"files": str(folder)}, str(folder))


@job.command()
@click.argument("name")
@click.argument("key", required=False)
@click.argument("job_last", required=False, metavar="")
@client_command
def oob(
    name: str, key: str | None, job_last: str | None, cluster: Cluster, output: Printer
) -> None:
    """List the side results of a job, or print the one under KEY."""
    from peerdisco.client.job import Job

    if job_last is not None:
        if name != "get":  # Disco's `oob get KEY JOB`
            raise click.UsageError(f"got an unexpected argument: {job_last}")
        name = job_last
    handle = Job(resolve_job(cluster, name), cluster)
    if key is not None:
        click.echo(handle.oob_get(key), nl=False)
        return
    keys = handle.oob_list()
    output.table(("Key",), [(result_key,) for result_key in keys], keys)


@job.command()
@click.argument("name")
@click.option(
    "-k", "--key", "keys", multiple=True, help="Sort by this column.  [default: cumulative]"
)
@click.option("-S", "--stage", default="", help="Only the tasks of this stage.")
@client_command
def pstats(name: str, keys: tuple[str, ...], stage: str, cluster: Cluster, output: Printer) -> None:
    """Show what a job spent its time on.

    The job must have run with `profile=True`.
    """
    from peerdisco.client.job import Job

    del output
    stats = Job(resolve_job(cluster, name), cluster).profile_stats(stage)
    stats.sort_stats(*(keys or ("cumulative",))).print_stats()


@job.command()
@click.argument("inputs", nargs=-1, metavar="[INPUT]...")
@click.option(
    "-j",
    "--job-mode",
    is_flag=True,
    help="Treat the inputs as job names, and print their result URLs.",
)
@click.option("-r", "--resolve", is_flag=True, help="Print the HTTP URLs of stored files.")
@client_command
def deref(
    inputs: tuple[str, ...], job_mode: bool, resolve: bool, cluster: Cluster, output: Printer
) -> None:
    """Expand inputs to the URLs that they contain.

    Tags and indexes are expanded, and other URLs are printed unchanged. Without INPUT, the inputs
    are read from standard input.
    """
    from peerdisco.client.indexes import expand_indexes, replica_http_urls
    from peerdisco.client.job import Job
    from peerdisco.client.tagging.tagnames import default_token
    from peerdisco.client.tagging.walking import expand
    from peerdisco_common.urls import has_scheme, tag_url

    if job_mode:
        names = [resolve_job(cluster, name) for name in inputs or sys.stdin.read().split()]
        given: list[Any] = [urls for name in names for urls in Job(name, cluster).results()[1]]
    else:
        given = [[url if has_scheme(url) else tag_url(url)] for url in inputs] or read_input_list()
    entries = expand_indexes(cluster, expand(cluster, given, token=default_token(write=False)))
    output.urls([replica_http_urls(cluster, urls) if resolve else urls for urls in entries])


@job.command(hidden=True)  # for Disco's users; `job show` prints more
@click.argument("name")
@client_command
def jobdict(name: str, cluster: Cluster, output: Printer) -> None:
    """Print what a job was submitted with: its pipeline, inputs and settings."""
    from peerdisco.disco.core import Disco
    from peerdisco_common.terminal import escape_separators

    name = resolve_job(cluster, name)
    described = Disco(cluster).jobpack(name).jobdict
    lines = (f"\t{key}\t{escape_separators(str(value))}" for key, value in described.items())
    output.value(described, "\n".join([name, *lines]))


@job.command()
@click.argument("names", nargs=-1, required=True)
@yes_option
@client_command
def kill(names: tuple[str, ...], yes: bool, cluster: Cluster, output: Printer) -> None:
    """Stop jobs. Their finished tasks stay on the disks for --resume; `purge` deletes them."""
    check_named(*names)
    for name in names:
        full_name = resolve_job(cluster, name, only_reads=False)
        if full_name != name and not yes:
            confirm_other_owner(cluster, full_name, "Kill")
        cluster.kill(full_name)
        _report_kill(full_name, cluster, output)


def _report_kill(name: str, cluster: Cluster, output: Printer) -> None:
    """Print that a job was killed, or that it had ended before the kill arrived."""
    from peerdisco.client.errors import Refused, Unavailable
    from peerdisco_common.display import outcome

    state = "killed"
    with suppress(Refused, Unavailable):  # The kill itself has succeeded.
        state = outcome(cluster.job(name))
    if state in ("done", "failed"):
        text = f"{name} was not killed, because it had already ended as {state}"
        output.value({"killed": None, "name": name, "outcome": state}, text)
    else:
        output.value({"killed": name}, f"killed {name}")


@job.command()
@click.argument("names", nargs=-1, metavar="[NAME|PATTERN]...")
@click.option(
    "--older-than",
    type=duration,
    help="Select only jobs that ended more than this long ago, such as 7d.",
)
@state_option
@owner_option
@click.option("--with-jobs", is_flag=True, help="Also purge the jobs that the runs have submitted.")
@click.option("--dry-run", is_flag=True, help="Only list what would be purged.")
@yes_option
@client_command
def purge(
    names: tuple[str, ...],
    older_than: float | None,
    states: tuple[str, ...],
    owner: str,
    with_jobs: bool,
    dry_run: bool,
    yes: bool,
    cluster: Cluster,
    output: Printer,
) -> None:
    """Stop and delete jobs with their uploaded inputs and results. Saved tags are kept.

    To select many jobs, use a glob PATTERN such as 'test-*', or --older-than, --state or --owner.
    Such a selection skips jobs that other jobs or tags depend on. It also skips running jobs,
    unless you pass --state running.

    For a run, a terminal asks whether to purge its jobs too. Otherwise, they remain unless you pass
    --with-jobs. Jobs that others depend on, or that have outlived their run, always remain.
    """
    from peerdisco.client.errors import NotFound

    def resolve_existing(name: str) -> str:
        full_name = resolve_job(cluster, name, only_reads=False)
        try:
            cluster.job(full_name)  # a mistyped name must not look purged
        except NotFound:
            # A job whose archive is missing appears only in listings.
            if all(job.name != full_name for job in cluster.jobs(prefix=full_name).jobs):
                raise
        return full_name

    check_named(*names)
    if not owner and click.get_current_context().get_parameter_source("owner") is _GIVEN:
        raise click.UsageError("--owner is empty")  # an unset variable must not select all jobs
    if older_than is not None or states or owner or any(map(is_pattern, names)):
        patterns = [name if is_pattern(name) else resolve_existing(name) for name in names]
        selection = JobFilter(patterns, states, owner, older_than)
        purge_selected(selection, cluster, output, with_jobs=with_jobs, dry_run=dry_run, yes=yes)
        return
    if not names:
        raise click.UsageError(
            "to choose jobs, specify names, a pattern, --older-than, --state or --owner"
        )
    for name in names:
        full_name = resolve_existing(name)
        if full_name != name and not (yes or dry_run):
            confirm_other_owner(cluster, full_name, "Purge")
        own_jobs = choose_jobs_of_runs(
            [full_name], cluster, with_jobs=with_jobs, yes=yes or dry_run
        )
        purge_jobs([job.name for job in own_jobs], cluster, output, dry_run=dry_run)
        purge_jobs([full_name], cluster, output, dry_run=dry_run)
