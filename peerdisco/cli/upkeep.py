"""Commands of `peerdisco ddfs` that maintain the storage: space, scrubs, quotas and garbage."""

import sys
import time
from functools import partial
from typing import TYPE_CHECKING

import click

from peerdisco.cli.output import client_command
from peerdisco_common.plural import plural
from peerdisco_common.units import size, span

if TYPE_CHECKING:
    from peerdisco.cli.output import Printer
    from peerdisco.client.cluster import Cluster
    from peerdisco_common.rest.upkeep import CollectionView, NodeStorage, PassView, RepairView

GC_POLL_S = 0.2
COUNT_POLL_S = 1.0
ROWS_SHOWN = 100
VERDICTS = {
    "keep": "kept",
    "condemn": "moved to the trash",
    "remove": "deleted",
    "revive": "restored from the trash",
    "forget": "deleted long ago",
}
"""Human-readable names of what a garbage collection does with a copy."""

_KIND = click.argument("kind", type=click.Choice(["owner", "prefix"]))


@click.command()
@client_command
def df(cluster: Cluster, output: Printer) -> None:
    """Show the data on each node, and pending repairs."""
    view = cluster.storage()
    rows = [
        (
            node.name,
            _state(node),
            size(node.total_bytes),
            size(node.free_bytes),
            node.blobs if node.answers else "?",
            size(node.bytes if node.answers else -1),
            size(node.cache_bytes) if node.cache_bytes else "",
            size(node.trash_bytes) if node.trash_bytes else "",
            size(node.leaving_bytes) if node.leaving_bytes else "",
            _repair(node.repair),
        )
        for node in view.nodes
    ]
    held = ("Blobs", "Bytes", "Cache", "Trash", "To move", "Repair")
    output.table(("Node", "State", "Disk", "Free", *held), rows, view)


def _state(node: NodeStorage) -> str:
    parts = [node.state]
    parts += [] if node.answers else ["silent"]
    parts += [] if node.space == "ok" else [node.space]
    return ", ".join(parts)


def _repair(repair: RepairView) -> str:
    if not repair.blobs_left:
        return "looking" if repair.walking else ""
    left = f"{size(repair.bytes_left)} to send"
    return left if repair.left_s < 0 else f"{left}, {span(repair.left_s)}"


@click.command()
@click.option("--now", is_flag=True, help="Start on every node now instead of on schedule.")
@client_command
def scrub(now: bool, cluster: Cluster, output: Printer) -> None:
    """Show each node's progress in verifying checksums. The output counts corrupt copies."""
    from peerdisco_common.display import moment

    view = cluster.scrub() if now else cluster.scrubs()
    rows = [
        (
            node.name,
            moment(node.last.finished_at) if node.last else "never",
            _describe_scrub(node.last),
            _describe_scrub(node.running) if node.answers else "silent",
            node.aside or "",
        )
        for node in view.nodes
    ]
    headers = ("Node", "Last finished", "Verified", "Running now", "Corrupt, not replaced")
    output.table(headers, rows, view)


def _describe_scrub(scrubbed: PassView | None) -> str:

    if scrubbed is None:
        return ""
    parts = [f"{plural(scrubbed.blobs, 'blob')}, {size(scrubbed.bytes)}"]
    parts += [f"{scrubbed.rotten} corrupt"] if scrubbed.rotten else []
    parts += [f"{scrubbed.unreadable} unreadable"] if scrubbed.unreadable else []
    return ", ".join(parts)


@click.command()
@click.argument("prefix", default="")
@click.option("--owner", default="", help="Only tags of this owner.")
@click.option(
    "-p",
    "--by-prefix",
    is_flag=True,
    help="Show one row for each tag and for each name prefix up to the next colon, largest first.",
)
@click.option(
    "--sort",
    type=click.Choice(["size", "name"]),
    help="The sort order for --by-prefix.  [default: size]",
)
@click.option(
    "--limit",
    type=click.IntRange(1),
    help="The maximum number of rows for --by-prefix.  [default: 100]",
)
@client_command
def du(
    prefix: str,
    owner: str,
    by_prefix: bool,
    sort: str | None,
    limit: int | None,
    cluster: Cluster,
    output: Printer,
) -> None:
    """Show the total size of the tags that begin with PREFIX. Each blob counts once."""
    if by_prefix or sort or limit:
        if owner:
            raise click.UsageError("--by-prefix counts the tags of all owners: leave out --owner")
        _du_by_prefix(prefix, sort or "size", limit or ROWS_SHOWN, cluster, output)
        return
    used = cluster.usage(prefix, owner)
    row = (size(used.bytes), used.blobs, used.tags, f"{prefix}*")
    output.table(("Bytes", "Blobs", "Tags", "Prefix"), [row], used)
    if used.unknown and not output.json:
        click.echo(
            f"{plural(used.unknown, 'blob')} not found, so the total may be higher", err=True
        )


def _du_by_prefix(prefix: str, sort: str, limit: int, cluster: Cluster, output: Printer) -> None:
    from msgspec.structs import replace

    from peerdisco.cli.output import progress_line
    from peerdisco.client.errors import Unavailable

    ask = partial(cluster.tag_tree, prefix, sort=sort, limit=limit)
    with progress_line() as show:
        page = ask(refresh=True, wait_s=COUNT_POLL_S)
        while page.tags_read is not None:
            show(f"{page.tags_read:,} tags counted")
            page = ask(wait_s=COUNT_POLL_S)
    if page.problem:
        raise Unavailable(f"cannot count the tags: {page.problem}")
    rows_by_name = {row.name: row for row in page.rows}  # a newer count may repeat a row
    while page.next >= 0 and len(rows_by_name) < limit:
        page = ask(first=page.next, limit=limit - len(rows_by_name), wait_s=0)
        rows_by_name |= {row.name: row for row in page.rows}
    rows = [
        (size(row.bytes), row.tags, row.name + "*" * row.is_folder) for row in rows_by_name.values()
    ]
    output.table(("Bytes", "Tags", "Name"), rows, replace(page, rows=tuple(rows_by_name.values())))
    if output.json:
        return
    if page.next >= 0:
        click.echo(f"{page.total - len(rows_by_name):,} more rows; raise --limit", err=True)
    if page.unknown:
        click.echo(f"{plural(page.unknown, 'blob')} not found, so sizes may be higher", err=True)


@click.group()
def quota() -> None:
    """Limit the bytes and tags of an owner or a prefix."""


@quota.command("show")
@client_command
def show_quotas(cluster: Cluster, output: Printer) -> None:
    """List all quotas and their current use."""
    quotas = cluster.quotas()
    rows = [
        (
            entry.kind.value,
            entry.name,
            size(entry.used_bytes),
            "" if entry.bytes is None else size(entry.bytes),
            entry.used_tags,
            "" if entry.tags is None else entry.tags,
        )
        for entry in quotas
    ]
    output.table(("Kind", "Name", "Bytes used", "Limit", "Tags used", "Limit"), rows, quotas)


def _bytes(_context: click.Context, _option: click.Parameter, text: str | None) -> int | None:
    if text is None:
        return None
    from peerdisco.errors import ConfigurationError
    from peerdisco.node.startup.settings import parse_number

    try:
        return int(parse_number("number of bytes", text, int))
    except ConfigurationError as error:
        raise click.BadParameter(str(error)) from error


@quota.command("set")
@_KIND
@click.argument("name")
@click.option(
    "--bytes",
    "bytes_max",
    callback=_bytes,
    metavar="SIZE",
    help="Size such as 100M, with K, M, G or T as powers of 1024. Each blob counts once.",
)
@click.option("--tags", "tags_max", type=click.IntRange(0), help="Maximum number of tags.")
@client_command
def set_quota(
    kind: str,
    name: str,
    bytes_max: int | None,
    tags_max: int | None,
    cluster: Cluster,
    output: Printer,
) -> None:
    """Limit the tags of an owner, or those that begin with a prefix.

    A limit that you leave out keeps its value. To lift a limit, remove the quota first.
    """
    from peerdisco_common.rest.upkeep import QuotaKind, QuotaView

    if bytes_max is None and tags_max is None:
        raise click.UsageError("specify --bytes, --tags, or both")
    view = QuotaView(kind=QuotaKind(kind), name=name, bytes=bytes_max, tags=tags_max)
    cluster.set_quota(view)
    output.value(view, f"the quota of {kind} {name} takes effect on all nodes within a few seconds")


@quota.command("remove")
@_KIND
@click.argument("name")
@client_command
def remove_quota(kind: str, name: str, cluster: Cluster, output: Printer) -> None:
    """Remove a quota."""
    cluster.remove_quota(kind, name)
    output.value({"removed": name}, f"removed the quota of {kind} {name}")


@click.command()
@click.option("--dry-run", is_flag=True, help="Only list what would be deleted, and why.")
@click.option(
    "--now",
    is_flag=True,
    help="Free the space of permanently deleted tags and purged jobs at once.",
)
@click.option(
    "--hold", "action", flag_value="hold", help="Suspend garbage collection until it is released."
)
@click.option("--release", "action", flag_value="release", help="Resume garbage collection.")
@click.option("--status", "action", flag_value="status", help="Show the latest collection.")
@client_command
def gc(dry_run: bool, now: bool, action: str | None, cluster: Cluster, output: Printer) -> None:
    """Delete blobs that have been unreferenced for a day."""
    from peerdisco_common.rest.upkeep import CollectionAction

    if now and (dry_run or action):
        raise click.UsageError(f"--now cannot be combined with --{action or 'dry-run'}")
    if action == "status":
        _print_collection(cluster.collection(), output)
        return
    if action is not None:
        held = cluster.collect(CollectionAction(action)).held
        output.value(
            {"held": held},
            "garbage collection is on hold" if held else "garbage collection is enabled",
        )
        return
    kind = CollectionAction.DRY_RUN if dry_run else CollectionAction.RUN
    view = cluster.collect(CollectionAction.NOW if now else kind)
    generation = view.generation
    while view.running and (view.now or view.generation == generation):
        time.sleep(GC_POLL_S)  # noqa: TID251 - a client, not a node
        view = cluster.collection()
        if output.fancy:
            share = 100 * view.partitions // view.partitions_total
            line = f"{view.phase}: {share} % read, {view.nodes} of {view.participants} nodes"
            click.echo(f"\r{line:60}", nl=False, err=True)
    if output.fancy:
        click.echo(f"\r{'':60}\r", nl=False, err=True)
    _print_collection(view, output)
    if now and not view.now and not view.failed:
        raise click.ClickException("the collection was interrupted: run `gc --now` again")
    if view.failed:
        sys.exit(1)


def _print_collection(view: CollectionView, output: Printer) -> None:

    blobs = plural(view.references, "blob")
    lines = [
        f"generation {view.generation}: {view.phase}{', a dry run' * view.dry_run}",
        f"{blobs} referenced by {view.registers} tags and other registers",
    ]
    for tally in view.tallies:
        label = VERDICTS.get(tally.verdict, tally.verdict)
        lines.append(f"{label}: {plural(tally.copies, 'copy')}, {size(tally.bytes)}")
    lines += _explain_kept(view)
    for blob in view.sample:
        label = VERDICTS.get(blob.verdict, blob.verdict)
        lines.append(f"{blob.id}\t{size(blob.bytes)}\t{label}: {blob.reason}")
    if view.held:
        lines.append("garbage collection is on hold")
    if view.failed:
        lines.append(f"ended early: {view.failed}")
    output.value(view, "\n".join(lines))


def _explain_kept(view: CollectionView) -> list[str]:
    from peerdisco_common.display import moment

    lines = ["still on disk:"] if view.kept else []
    for kept in view.kept:
        until = f", until {moment(kept.until)}" if kept.until else ""
        lines.append(f"  {plural(kept.copies, 'copy')}, {size(kept.bytes)}{until}: {kept.reason}")
    for tag in view.restorable:
        subject = (
            f"the deleted tag {tag.name} keeps"
            if tag.deleted
            else f"earlier versions of {tag.name} keep"
        )
        command = "rm --now" if tag.deleted else "drop-versions"
        lines.append(
            f"{subject} {plural(tag.blobs, 'blob')} until {moment(tag.until)}, unless you run "
            f"`peerdisco ddfs {command} {tag.name}`"
        )
    if not all(tag.deleted for tag in view.restorable):
        lines.append(
            "Dropped versions are freed only by the ordinary collections of the next days."
        )
    return lines


COMMANDS = (df, du, gc, quota, scrub)
