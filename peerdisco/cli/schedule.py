"""`peerdisco schedule`: runs programs at fixed times, or after a tag has changed."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any

import click

from peerdisco.cli.output import client_command, warnings_printed
from peerdisco.cli.run import program_flags, program_options

if TYPE_CHECKING:
    from peerdisco.cli.output import Printer
    from peerdisco.client.cluster import Cluster
    from peerdisco_common.rest.schedules import ScheduleView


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
    help="The start of the next run's interval, such as 2026-01-31T00:00Z.",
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
    --replace and with all of the program's arguments and options. If you omit both --cron and
    --when, the schedule keeps its timing.
    """
    own = {
        key: flags.pop(key) for key in ("cron", "timezone", "when", "replace", "paused", "since")
    }
    with warnings_printed():
        view = cluster.schedules.add(name, program, arguments, **own, **program_options(flags))
    output.value(view, f"Stored the schedule {name}. {_describe_next(view)}")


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
            view.runs[0].state if view.runs else "-",
        )
        for view in views
    ]
    output.table(("Schedule", "State", "Timing", "Next run", "Last run"), rows, views)


@schedule.command("show")
@click.argument("name")
@client_command
def show_schedule(name: str, cluster: Cluster, output: Printer) -> None:
    """Show a schedule and its recent runs.

    To read a run's output, use `peerdisco run --attach RUN`.
    """
    view = cluster.schedules.show(name)
    facts = {
        "Schedule": view.name,
        "State": f"paused ({view.paused})" if view.paused else view.state,
        "Program": view.command,
        "Owner": view.owner,
        "Timing": view.describe_timing(),
        "Next run": view.next_time and view.format_time(view.next_time),
        "Done until": view.since and view.format_time(view.since),
        "Last error": view.error,
        "Blocked by": view.problem,
    }
    output.value(view, "\n".join(f"{key + ':':12}{fact}" for key, fact in facts.items() if fact))
    if view.runs and not output.json:
        click.echo()
        rows = [
            (run.name, run.state, run.cause, *map(view.format_time, (run.since, run.time)))
            for run in view.runs
        ]
        output.table(("Run", "State", "Cause", "From", "Until"), rows, view.runs)


@schedule.command("pause")
@click.argument("name")
@client_command
def pause_schedule(name: str, cluster: Cluster, output: Printer) -> None:
    """Stop starting runs. An active run continues."""
    view = cluster.schedules.pause(name)
    output.value(view, f"Paused the schedule {name}.{_describe_active(view)}")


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

    If a run is active, the new run starts after it.
    """
    view = cluster.schedules.trigger(name, wait=wait)
    if wait:
        output.value(view, f"The run of the schedule {name} has succeeded.")
    else:
        output.value(view, f"Triggered the schedule {name}.{_describe_active(view)}")


@schedule.command("rm")
@click.argument("name")
@client_command
def remove_schedule(name: str, cluster: Cluster, output: Printer) -> None:
    """Remove a schedule. Its runs remain as ordinary jobs."""
    view = cluster.schedules.remove(name)
    text = f"Removed the schedule {name}.{_describe_active(view)}"
    if view.since:
        since = datetime.fromtimestamp(view.since, UTC).isoformat()
        text += f"\nTo continue after its last successful run, add it again with --since {since}"
    output.value(view, text)


def _describe_next(view: ScheduleView) -> str:
    if view.paused:
        return "It is paused."
    if view.next_time:
        return f"Its next run is due at {view.format_time(view.next_time)}."
    return f"It runs {view.describe_timing()}."


def _describe_active(view: ScheduleView) -> str:
    is_active = view.runs and view.runs[0].state == "running"
    return f" The run {view.runs[0].name} is still active." if is_active else ""
