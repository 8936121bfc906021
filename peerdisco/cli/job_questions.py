"""Confirmation prompts that job commands show before an action that is hard to undo."""

import sys
from typing import TYPE_CHECKING

import click

from peerdisco_common.terminal import escape_line

if TYPE_CHECKING:
    from peerdisco.client.cluster import Cluster

yes_option = click.option("--yes", is_flag=True, help="Do not ask for confirmation on a terminal.")


def confirm_other_owner(cluster: Cluster, name: str, action: str) -> None:
    """Ask before an action on another user's job. Raises click.Abort if the user declines."""
    from peerdisco.client.names import default_owner

    if not _is_interactive():
        return
    # Unlike the job's status, the listing is available even if the job has lost its coordinator.
    for job in cluster.all_jobs(name):
        if job.name == name and job.owner != default_owner():
            _ask(f"{name} belongs to {job.owner or 'an unknown user'}. {action} it?")


def confirm_and_rerun(cluster: Cluster, name: str) -> str:
    """Run a job again, but ask first if that may double or lose rows. Return the copy's name.

    Raises click.Abort if the user declines.
    """
    from peerdisco.client.errors import Unconfirmed

    if not _is_interactive():
        return cluster.rerun(name)
    job = cluster.job(name)
    if job.program and not job.schedule:
        _ask(f"{name} is a run, and would repeat all its writes, including appends. Run it again?")
    elif job.appends:
        _ask(f"{name} appends to a table, so its rows could be there twice. Run it again?")
    try:
        return cluster.rerun(name)
    except Unconfirmed as refusal:
        _ask(f"{refusal.message} Run it anyway?")
        return cluster.rerun(name, force=True)


def offer(question: str) -> bool:
    """Return True if a user at a terminal answers yes to an optional further action."""
    return _is_interactive() and click.confirm(escape_line(question), err=True)


def _is_interactive() -> bool:
    """Return True if standard input, output and error are all terminals.

    This is false in scripts such as `new=$(peerdisco job rerun @)`.
    """
    return all(stream and stream.isatty() for stream in (sys.stdin, sys.stdout, sys.stderr))


def _ask(question: str) -> None:
    click.confirm(escape_line(question), abort=True, err=True)
