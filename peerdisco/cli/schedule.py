"""`peerdisco schedule`: runs programs at fixed times, or after a tag has changed."""

from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any

import click

from peerdisco.cli.output import client_command, warnings_printed
from peerdisco.cli.run import program_flags, program_options
from peerdisco.client.errors import BadJob, NotFound
from peerdisco.spec.reports import run_logs
from peerdisco_common.units import duration, span

if TYPE_CHECKING:
    from peerdisco.cli.output import Printer
    from peerdisco.client.cluster import Cluster
    from peerdisco_common.rest.schedules import HoldView, ScheduledRunView, ScheduleView

SCHEDULE_FLAGS = (
    *("cron", "timezone", "when", "replace", "paused", "since"),
    *("hold", "repeat_failed", "repeat_delay", "keep_runs"),
)
"""The flags of `add` that describe the schedule, and not its program."""


@click.group()
def schedule() -> None:
    """Run programs at fixed times, or when a tag changes."""


@schedule.command("add")
@click.argument("name")
@click.argument("program")
@click.argument("arguments", nargs=-1, metavar="[-- ARGUMENT...]")
@click.option("--cron", metavar="EXPRESSION", help='When to run, such as "30 2 * * *" or @hourly.')
@click.option("--timezone", metavar="ZONE", help="An IANA time zone.  [default: UTC]")
@click.option("--when", metavar="TAG", help="Run after the contents of this tag have changed.")
@click.option("--replace", is_flag=True, help="Replace an existing schedule, and keep its history.")
@click.option("--paused", is_flag=True, help="Add the schedule in the paused state.")
@click.option(
    "--since",
    type=datetime.fromisoformat,
    metavar="TIME",
    help="The start of the next run's interval, such as 2026-01-31T00:00Z. With --replace, this "
    "moves the schedule's position.",
)
@click.option(
    "--hold/--no-hold",
    default=None,
    help="Whether to wait for `schedule resolve` if a failed run is not safe to repeat. "
    "With --no-hold, the next run loads the same interval again.  [default: hold]",
)
@click.option(
    "--repeat-failed",
    type=int,
    metavar="COUNT",
    help="How often to repeat a failed run that has not appended.  [default: 0]",
)
@click.option(
    "--repeat-delay", type=duration, help="The wait before each repetition.  [default: 5m]"
)
@click.option(
    "--keep-runs", type=int, metavar="COUNT", help="How many runs to keep.  [default: 20]"
)
@program_flags
@client_command
def add_schedule(
    name: str,
    program: str,
    arguments: tuple[str, ...],
    cluster: Cluster,
    output: Printer,
    **flags: Any,
) -> None:
    """Store a program in the cluster, and run it on a schedule.

    The cluster keeps a copy of the program. After you edit the program, repeat this command with
    --replace and with all of the program's arguments and options. The schedule keeps its timing,
    --hold, --repeat-failed, --repeat-delay and --keep-runs, unless you pass them.
    """
    own = {key: flags.pop(key) for key in SCHEDULE_FLAGS}
    with warnings_printed():
        view = cluster.schedules.add(name, program, arguments, **own, **program_options(flags))
    output.value(
        view, f"Stored the schedule {name}. {_describe_next(view)}{_describe_dropped(view)}"
    )


@schedule.command("list")
@client_command
def list_schedules(cluster: Cluster, output: Printer) -> None:
    """List the schedules."""
    views = cluster.schedules.list()
    rows = [
        (
            view.name,
            view.state,
            view.describe_timing(),
            view.format_time(view.next_time),
            (view.runs[0].state if view.runs else "-")
            + (f", skipped {view.skipped.describe_counts()}" if view.skipped else ""),
        )
        for view in views
    ]
    output.table(("Schedule", "State", "Timing", "Next run", "Last run"), rows, views)


@schedule.command("show")
@click.argument("name")
@client_command
def show_schedule(name: str, cluster: Cluster, output: Printer) -> None:
    """Show a schedule and its recent runs.

    To read a run's output, use `peerdisco job logs RUN`.
    """
    from peerdisco_common.rest.schedules import format_options

    view = cluster.schedules.show(name)
    facts = {
        "Schedule": view.name,
        "State": f"paused ({view.paused})" if view.state == "paused" else view.state,
        "Program": view.command,
        "Version": _describe_version(view),
        "Options": format_options(view.options),
        "Owner": view.owner,
        "Timing": view.describe_timing(),
        "On failure": view.describe_policy(),
        "Kept runs": view.keep_runs,
        "Next run": view.next_time and view.format_time(view.next_time),
        "Done until": view.since and view.format_time(view.since),
        "Last error": view.error,
        "Skipped": view.skipped and f"{view.skipped.describe()}, in the run {view.skipped.run}",
        "Backfill": view.describe_backfill_error(),
        "Trigger": view.is_triggered and "waiting to start",
        "Dropped": view.describe_dropped(),
        "Blocked by": view.problem,
    }
    lines = [f"{key + ':':12}{fact}" for key, fact in facts.items() if fact]
    output.value(view, "\n".join([*lines, *_describe_choices(view)]))
    if view.runs and not output.json:
        click.echo()
        columns = ("Run", "State", "Cause", "From", "Until", "Duration", "Version")
        output.table(columns, [_describe_run(view, run) for run in view.runs], view.runs)


@schedule.command("pause")
@click.argument("name")
@client_command
def pause_schedule(name: str, cluster: Cluster, output: Printer) -> None:
    """Stop starting runs. An active run continues, but a waiting backfill is cancelled."""
    view = cluster.schedules.pause(name)
    output.value(
        view, f"Paused the schedule {name}.{_describe_active(view)}{_describe_dropped(view)}"
    )


@schedule.command("resume")
@click.argument("name")
@client_command
def resume_schedule(name: str, cluster: Cluster, output: Printer) -> None:
    """Resume a schedule. One run covers all that it has missed."""
    view = cluster.schedules.resume(name)
    output.value(view, f"Resumed the schedule {name}. {_describe_next(view)}")


@schedule.command("trigger")
@click.argument("name")
@click.option("--wait", is_flag=True, help="Wait for the run, and fail if the run fails.")
@client_command
def trigger_schedule(name: str, wait: bool, cluster: Cluster, output: Printer) -> None:
    """Start a run now, even if the schedule is paused.

    If a run is active, the new run starts after it. Several waiting triggers start only one run.
    """
    if cluster.schedules.show(name).is_triggered:
        click.echo("An earlier trigger is still waiting, and one run will serve both.", err=True)
    with warnings_printed():
        view = cluster.schedules.trigger(name, wait=wait)
    if wait:
        skipped = f", but has skipped {view.skipped.describe()}" if view.skipped else ""
        output.value(view, f"The run of the schedule {name} has succeeded{skipped}.")
    else:
        output.value(view, f"Triggered the schedule {name}.{_describe_active(view)}")


@schedule.command("resolve")
@click.argument("name")
@click.option("--undo", is_flag=True, help="Revert the run's changes, and run it again.")
@click.option("--accept", is_flag=True, help="Keep the rows, and count the interval as done.")
@click.option("--repeat", is_flag=True, help="Keep the rows, and run the interval again anyway.")
@click.option(
    "--allow-shrink", is_flag=True, help="Let the run replace loaded rows with fewer rows."
)
@client_command
def resolve_schedule(
    name: str, allow_shrink: bool, cluster: Cluster, output: Printer, **flags: bool
) -> None:
    """Decide what happens to a held schedule.

    A schedule is held if a run has failed, and repeating its interval could double or erase rows.
    Use --undo only if the source still has the rows. If --undo is impossible for any table,
    nothing is changed.
    """
    decisions: list[Any] = [decision for decision, is_given in flags.items() if is_given]
    if len(decisions) != 1:
        choices = _describe_choices(cluster.schedules.show(name))
        raise click.UsageError(
            "\n".join(["specify one of --undo, --accept and --repeat", *choices])
        )
    view = cluster.schedules.resolve(name, decisions[0], allow_shrink=allow_shrink)
    done = {
        "undo": "Reverted the appends and rewrites of the failed run.",
        "accept": "The interval of the failed run counts as done.",
        "repeat": "The interval of the failed run will be loaded again.",
    }
    output.value(view, f"{done[decisions[0]]} Released the schedule {name}. {_describe_next(view)}")


@schedule.command("backfill")
@click.argument("name")
@click.option(
    "--since",
    required=True,
    type=datetime.fromisoformat,
    metavar="TIME",
    help="The start of the interval, such as 2026-01-01. The default zone is the schedule's.",
)
@click.option(
    "--until",
    required=True,
    type=datetime.fromisoformat,
    metavar="TIME",
    help="The end of the interval, which is not part of the interval.",
)
@click.option("-y", "--yes", is_flag=True, help="Proceed although the runs append or rewrite.")
@click.option(
    "--allow-shrink", is_flag=True, help="Let the run replace loaded rows with fewer rows."
)
@click.option("--wait", is_flag=True, help="Wait for the run, and fail if the run fails.")
@client_command
def backfill_schedule(
    name: str,
    since: datetime,
    until: datetime,
    yes: bool,
    allow_shrink: bool,
    wait: bool,
    cluster: Cluster,
    output: Printer,
) -> None:
    """Run a schedule's program for a past interval.

    The schedule's position does not move. If a run is active, the backfill starts after it.
    """
    with warnings_printed():
        view = cluster.schedules.backfill(
            name, since, until, confirmed=yes, allow_shrink=allow_shrink, wait=wait
        )
    if wait:
        lines = [*_list_loads(cluster, view), f"The backfill of the schedule {name} has succeeded."]
        output.value(view, "\n".join(lines))
    else:
        output.value(view, f"Requested a backfill of the schedule {name}.{_describe_active(view)}")


@schedule.command("rollback")
@click.argument("name")
@client_command
def roll_back_schedule(name: str, cluster: Cluster, output: Printer) -> None:
    """Return to the previous program and its options.

    The schedule keeps its timing and its position. A second rollback undoes the first.
    """
    view = cluster.schedules.rollback(name)
    text = f"The schedule {name} now runs version {view.version}: {view.command}"
    output.value(view, f"{text}\n{_describe_next(view)}{_describe_active(view)}")


@schedule.command("relock")
@click.argument("name", required=False)
@click.option(
    "--python",
    metavar="VERSION",
    help="The Python version to resolve for, such as 3.14.  [default: the nodes' newest]",
)
@click.option(
    "--package",
    "packages",
    multiple=True,
    metavar="REQUIREMENT",
    help="Use this requirement instead of the package's locked version. May be repeated.",
)
@click.option("--without", multiple=True, metavar="PACKAGE", help="Leave out a locked package.")
@click.option(
    "--wheels",
    type=click.Path(exists=True, file_okay=False, resolve_path=True),
    help="Take the packages from this folder instead of an index, and store them in the cluster.",
)
@client_command
def relock_schedules(
    name: str | None,
    python: str | None,
    packages: tuple[str, ...],
    without: tuple[str, ...],
    wheels: str | None,
    cluster: Cluster,
    output: Printer,
) -> None:
    """Resolve a schedule's packages again, for a later Python.

    The packages keep their versions, and the program's original files are not needed. Without
    NAME, this changes every schedule whose packages were resolved for an earlier Python.
    """
    from peerdisco.client.packages.relocking import Changes, relock

    if name is None and (packages or without):
        raise click.UsageError("--package and --without need the NAME of a schedule")
    with warnings_printed():
        outcomes = relock(cluster, name, python, Changes(packages, without, wheels))
    lines = [outcome.describe() for outcome in outcomes if not outcome.problem]
    output.value(outcomes, "\n".join(lines) or "No schedule was changed.")
    if problems := [outcome.describe() for outcome in outcomes if outcome.problem]:
        raise BadJob("\n".join(problems))


@schedule.command("rm")
@click.argument("name")
@client_command
def remove_schedule(name: str, cluster: Cluster, output: Printer) -> None:
    """Remove a schedule. Its runs remain as ordinary jobs."""
    view = cluster.schedules.remove(name)
    text = f"Removed the schedule {name}.{_describe_active(view)}{_describe_dropped(view)}"
    if view.since:
        since = datetime.fromtimestamp(view.since, UTC).isoformat()
        text += f"\nTo continue after its last successful run, add it again with --since {since}"
    if view.held:
        text += f"\nBefore you add it again, check its tables: {view.held}."
    output.value(view, text)


def _list_loads(cluster: Cluster, view: ScheduleView) -> list[str]:
    """Return the reports of the rows that the latest successful backfill has removed and added."""
    run = next(run for run in view.runs if run.is_backfill and run.state == "done")
    try:
        journal = cluster.tag(run_logs.journal_tag(run.name))
    except NotFound:  # The run has been purged already.
        return []
    return run_logs.find_markers((urls[0] for urls in reversed(journal.urls)), run_logs.LOADED)


def _describe_version(view: ScheduleView) -> str:
    if not view.previous_version:
        return str(view.version)
    return f"{view.version} (a rollback returns to version {view.previous_version})"


def _describe_run(view: ScheduleView, run: ScheduledRunView) -> tuple[str, ...]:
    return (
        run.name,
        run.describe_state(),
        run.describe_cause(),
        view.format_time(run.since),
        view.format_time(run.time),
        span(run.duration) if run.duration else "-",
        str(run.version or "-"),
    )


def _describe_choices(view: ScheduleView) -> list[str]:
    """Return the lines that explain why a schedule is on hold, and how to resolve the hold."""
    hold = view.held_run
    if hold is None:
        return []
    command = f"  peerdisco schedule resolve {view.name}"
    lines = ["", f"The schedule is held, because {view.held}."]
    if hold.shrinking_table and not hold.tables:
        return [
            *lines,
            "If you have restored the source's rows, or have changed the program to an upsert:",
            f"{command} --repeat",
            "If the source has dropped the loaded rows, keep them, and load only the later rows:",
            f"{command} --accept",
            f"  peerdisco schedule backfill {view.name} {_describe_rest(view, hold)} --wait",
            "If those rows were deleted on purpose, or now have later timestamps, replace them:",
            f"{command} --repeat --allow-shrink",
            "A load that replaces a whole partition with one interval needs replace_where instead.",
            "A snapshot, which always replaces earlier rows, needs allow_shrink=True in its write.",
        ]
    lines += [
        "Loading the same interval again could count its rows twice. Choose one:",
        f"{command} --undo      # Revert the run's changes, and load the interval again.",
        f"{command} --accept    # Keep the rows, and count the interval as done.",
        f"{command} --repeat    # Keep the rows, and load the interval again anyway.",
        "Use --undo only if the source still has all rows of the interval.",
    ]
    if hold.shrinking_table:
        lines.append("To remove the rows that the source no longer has, add --allow-shrink.")
    return lines


def _describe_rest(view: ScheduleView, hold: HoldView) -> str:
    """Return the options of a backfill for the part of a held interval that is not loaded yet."""
    tries = [
        run
        for run in view.runs
        if run.since == hold.since and run.time < hold.time and not run.is_backfill
    ]
    # Without a recorded load, the oldest try is safe: a backfill that starts too early is refused.
    loaded = [run for run in tries if run.loads] or tries[-1:]
    last = max(loaded, key=lambda run: (run.loads, run.time), default=None)
    since = datetime.fromtimestamp(last.time, UTC).isoformat() if last else "TIME"
    return f"--since {since} --until {datetime.fromtimestamp(hold.time, UTC).isoformat()}"


def _describe_next(view: ScheduleView) -> str:
    if view.held:
        return f"It is held: see `peerdisco schedule show {view.name}`."
    if view.paused:
        return "It is paused."
    if view.next_time:
        return f"Its next run is due at {view.format_time(view.next_time)}."
    return f"It runs {view.describe_timing()}."


def _describe_dropped(view: ScheduleView) -> str:
    return f"\n{view.describe_dropped()}" if view.dropped else ""


def _describe_active(view: ScheduleView) -> str:
    is_active = view.runs and view.runs[0].state == "running"
    return f" The run {view.runs[0].name} is still active." if is_active else ""
