"""Commands that list and delete cached task outputs, and the outputs that failed jobs keep."""

import time
from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING

import click

from peerdisco.cli.job_names import resolve_job
from peerdisco.cli.output import client_command
from peerdisco_common.plural import plural
from peerdisco_common.units import size, span

if TYPE_CHECKING:
    from peerdisco.cli.output import Printer
    from peerdisco.client.cluster import Cluster
    from peerdisco_common.rest.cache import CachedStage

_owner = click.option("--owner", metavar="USER@HOST", help="Only the outputs of this owner's jobs.")


@click.group()
def cache() -> None:
    """List and drop cached outputs, and those that failed jobs keep for resuming."""


@cache.command("list")
@click.argument("name", required=False)
@_owner
@client_command
def list_stages(name: str | None, owner: str | None, cluster: Cluster, output: Printer) -> None:
    """List cached outputs, optionally only for one job NAME.

    Each row is a stage, with one entry per task. A row is marked "old cache" if the job has since
    run with different code or options. When the output is piped, times are shown as UTC dates.
    """
    from peerdisco.client.errors import Unavailable
    from peerdisco_common.display import moment

    now = time.time_ns() / 1e9

    def format_time(timestamp: float) -> str:
        if not output.fancy:
            return moment(timestamp)
        return span(abs(timestamp - now)) if timestamp else "?"

    listing = cluster.cache(name and _resolve_name(cluster, name), owner=owner)
    rows = [
        (
            " ".join(stage.jobs),
            stage.stage,
            purpose,
            "?" if stage.error else stage.entries,
            size(-1 if stage.error else stage.bytes),
            format_time(stage.used_at),
            format_time(stage.expires_at),
            stage.owner,
        )
        for stage, purpose in zip(listing.stages, _purposes(listing.stages), strict=True)
    ]
    headers = ("Name", "Stage", "For", "Entries", "Size", "Unused for", "Expires in", "Owner")
    output.table(headers, rows, listing)
    for stage in listing.stages:
        if stage.error:
            click.echo(f"cannot read {stage.tag}: {stage.error}", err=True)
    if listing.incomplete:
        raise Unavailable("not all nodes respond, so some cached stages may be missing; try again")


def _purposes(stages: Sequence[CachedStage]) -> Iterator[str]:
    """Yield the reason why each stage's outputs are kept, such as `cache` or `resume`.

    The stages must be sorted by last use, latest first.
    """
    seen: set[tuple[str, str, str]] = set()
    for stage in stages:
        users = {(stage.owner, job, stage.stage) for job in stage.jobs}
        is_superseded = bool(users) and users <= seen and not stage.error
        yield f"old {stage.kept_for.value}" if is_superseded else stage.kept_for.value
        seen |= users


@cache.command()
@click.argument("name", required=False)
@click.option("--stage", metavar="STAGE", help="Only the outputs of this stage.")
@click.option(
    "--task",
    type=click.IntRange(0),
    metavar="NUMBER",
    help="Delete only this task's outputs, in the first stage or in --stage.",
)
@click.option(
    "--input", "text", metavar="TEXT", help="Only the outputs of tasks with TEXT in their input."
)
@_owner
@click.option(
    "--all",
    "everything",
    is_flag=True,
    help="Delete the cached outputs of all jobs. Do not pass a NAME.",
)
@client_command
def drop(
    name: str | None,
    stage: str | None,
    task: int | None,
    text: str | None,
    owner: str | None,
    everything: bool,
    cluster: Cluster,
    output: Printer,
) -> None:
    """Delete the cached outputs of the jobs with a NAME.

    Jobs that have the same name before the @ share one cache, so pass that short name to delete the
    whole cache. --task and --input select tasks as `peerdisco job tasks` shows them, and with a
    short name they refer to the newest job. Job results are not deleted.
    """
    from peerdisco.client.errors import NotFound
    from peerdisco_common.display import many

    is_part = task is not None or text is not None
    if bool(name) == everything or (is_part and everything):
        raise click.UsageError("name a job, or give --all without --task and --input")
    if name:
        name = _resolve_newest(cluster, name, owner) if is_part else _resolve_name(cluster, name)
    dropped = cluster.drop_cache(
        name, stage=stage, task=task, input=text, owner=owner, everything=everything
    )
    if name and not dropped.stages:
        raise NotFound(404, f"nothing like that is cached for {name!r}; see `peerdisco cache list`")
    entries = f"{many(dropped.entries)} {'entry' if dropped.entries == 1 else 'entries'}"
    output.value(
        dropped, f"dropped {entries} of {plural(dropped.stages, 'stage')}, {size(dropped.bytes)}"
    )


def _resolve_name(cluster: Cluster, name: str) -> str:
    """Resolve a job name that contains `@` to a full name, and return other names unchanged.

    A name without `@` covers all jobs of that name, including purged jobs.
    """
    return resolve_job(cluster, name) if "@" in name else name


def _resolve_newest(cluster: Cluster, name: str, owner: str | None) -> str:
    """Return a job's full name. A name without `@` means the newest job with that name."""
    from peerdisco.client.errors import NotFound, Unavailable

    if "@" in name:
        return resolve_job(cluster, name)
    for page in cluster.job_pages(f"{name}@"):
        if page.incomplete:
            raise Unavailable("not all nodes respond; use the job's full name, or try again")
        for job in page.jobs:
            if owner in (None, job.owner):
                return job.name
    raise NotFound(
        404,
        f"no job is named {name!r}, so single tasks cannot be selected; run the job again, or "
        "drop the whole stage from the cache",
    )
