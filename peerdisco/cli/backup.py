"""The commands `peerdisco backup` and `peerdisco restore`."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import wraps
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from peerdisco.cli.lazy import Group
from peerdisco.cli.output import Printer, progress_line, storage_command, warnings_printed
from peerdisco.cli.signals import exit_on_signals
from peerdisco_common.plural import plural
from peerdisco_common.units import duration, size

if TYPE_CHECKING:
    from peerdisco.client.backup.backups import Backups
    from peerdisco.client.backup.reports import Progress, Report
    from peerdisco.client.cluster import Cluster


def _open_backups(_context: click.Context, _option: click.Parameter, target: str) -> Backups:
    from peerdisco.client.backup.backups import Backups

    return Backups(target)


def _read_tokens(
    _context: click.Context, _option: click.Parameter, path: Path | None
) -> dict[str, str]:
    tokens: dict[str, str] = {}
    lines = path.read_text("utf-8-sig", "surrogateescape").splitlines() if path else []
    for number, line in enumerate(lines, 1):
        words = line.strip().split(None, 1)
        if words and not words[0].startswith("#"):
            if len(words) < 2:
                raise click.BadParameter(f"line {number} must have a tag pattern and a token.")
            tokens.setdefault(*words)
    return tokens


_target = click.argument("backups", metavar="TARGET", callback=_open_backups)
_patterns = click.argument("patterns", nargs=-1, metavar="[PATTERN]...")
_exclude = click.option(
    "--exclude",
    multiple=True,
    metavar="PATTERN",
    help="Skip tags that match this pattern. Can be repeated.",
)
_cluster = click.option(
    "--cluster",
    "whose",
    metavar="ID",
    help="The cluster's ID, if TARGET holds backups of several clusters.  [default: the current "
    "cluster]",
)
_tokens = click.option(
    "--tokens",
    type=click.Path(exists=True, dir_okay=False, path_type=Path),
    callback=_read_tokens,
    metavar="FILE",
    help="A file with tokens for protected tags. Each line contains a pattern and a token.  "
    "[default: $DDFS_READ_TOKEN and $DDFS_WRITE_TOKEN]",
)


def _without_cluster(function: Callable[..., None]) -> Callable[..., None]:
    """Decorate a command that needs no cluster, adding the option `--json`.

    The decorated function receives a Printer as `output`.
    """

    @click.option("--json", "as_json", is_flag=True, help="Print JSON.")
    @wraps(function)
    def command(as_json: bool, **options: Any) -> None:
        with exit_on_signals(), warnings_printed():
            function(output=Printer(json=as_json), **options)

    return command


_SUGGESTIONS = {
    **dict.fromkeys(("ls", "show", "status"), "backup list TARGET"),
    **dict.fromkeys(("rm", "remove", "delete"), "backup prune TARGET"),
    "check": "backup verify TARGET",
    "restore": "restore TARGET",
    "help": "backup --help",
}
"""Maps words that look like subcommands, not like folder names, to the command to suggest."""


class _CreatesByDefault(Group):
    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Parse the arguments, using `create` as the subcommand if none is named."""
        if args and args[0] in _SUGGESTIONS and not ctx.resilient_parsing:
            raise click.UsageError(
                f"No such command {args[0]!r}. Use `peerdisco {_SUGGESTIONS[args[0]]}`; to back "
                f"up into a folder of that name, write ./{args[0]}",
                ctx,
            )
        is_known = not args or args[0] in (*self.commands, *ctx.help_option_names)
        return super().parse_args(
            ctx, args if is_known or ctx.resilient_parsing else ["create", *args]
        )


@click.group(cls=_CreatesByDefault, subcommand_metavar="[COMMAND] TARGET [ARGS]...")
def backup() -> None:
    """Copy tags to a folder or an fsspec URL, and manage the copies.

    `peerdisco backup TARGET` is short for `peerdisco backup create TARGET`. `peerdisco restore`
    brings tags back.
    """


@backup.command()
@_target
@_patterns
@_exclude
@_tokens
@storage_command
def create(backups: Backups, cluster: Cluster, output: Printer, **options: Any) -> None:
    """Back up all tags, or those that match a PATTERN.

    A PATTERN is a glob, such as 'logs:*'. The tags that jobs create for themselves are included
    only by a pattern that starts with `disco:`.

    The backup is incremental, and the cluster keeps working while it runs. The exit code is 6 if a
    backup was created but some tags are missing from it.
    """
    with _reporting(output, "copied") as progress:
        report = backups.create(peer=cluster, progress=progress, **options)
    output.value(report, _summary(report, "copied"))


@click.command()
@_target
@_patterns
@_exclude
@click.option(
    "--backup",
    metavar="ID",
    help="The backup's ID, or a prefix of the ID.  [default: the newest backup]",
)
@_cluster
@click.option(
    "--prefix", default="", metavar="TEXT", help="Add this prefix to the name of each restored tag."
)
@click.option(
    "--overwrite", is_flag=True, help="Replace existing tags that differ from the backup."
)
@_tokens
@click.option(
    "--unprotected",
    is_flag=True,
    help="Restore protected tags without protection if no token is given.",
)
@storage_command
def restore(backups: Backups, cluster: Cluster, output: Printer, **options: Any) -> None:
    """Restore the tags of a backup, or those that match a PATTERN.

    Each uploaded blob is verified. If the command is interrupted, run it again to continue. The
    exit code is 6 if some tags were not restored.
    """
    with _reporting(output, "sent") as progress:
        report = backups.restore(
            peer=cluster, cluster=options.pop("whose"), progress=progress, **options
        )
    output.value(report, _summary(report, "sent"))


@backup.command("list")
@_target
@click.argument("chosen", required=False, metavar="[ID]")
@_without_cluster
def list_backups(backups: Backups, chosen: str | None, output: Printer) -> None:
    """List the backups, or the tags in one of them."""
    if chosen is not None:
        tags: list[dict[str, Any]] = [
            {
                "name": tag.name,
                "entries": len(tag.urls),
                "bytes": sum(tag.blobs.values()),
                "owner": tag.owner,
            }
            for tag in backups.tags(chosen)
        ]
        lines = [(tag["name"], tag["entries"], size(tag["bytes"]), tag["owner"]) for tag in tags]
        output.table(("Tag", "Entries", "Size", "Owner"), lines, tags)
        return
    entries = backups.list()
    rows = [
        (
            entry.id,
            entry.tags,
            size(entry.bytes),
            "incomplete" if entry.problems else "complete",
            entry.selection,
            entry.cluster or "unknown",
        )
        for entry in entries
    ]
    head = ("Backup", "Tags", "Size", "State", "Patterns", "Cluster")
    # The column of clusters is shown only if they differ.
    end = None if len({entry.cluster for entry in entries}) > 1 else -1
    output.table(head[:end], [row[:end] for row in rows], entries)
    if not entries and not output.json:
        click.echo("no backups were found", err=True)


@backup.command()
@_target
@click.argument("chosen", required=False, metavar="[ID]")
@_cluster
@_without_cluster
def verify(backups: Backups, chosen: str | None, whose: str | None, output: Printer) -> None:
    """Read a whole backup, and check each blob.

    By default, the newest backup is checked. This command does not need a cluster. The exit code is
    6 if some tags could not be restored from the backup.
    """
    with _reporting(output, "read") as progress:
        report = backups.verify(chosen, cluster=whose, progress=progress)
    output.value(report, _summary(report, "read"))


@backup.command()
@_target
@click.argument("ids", nargs=-1, metavar="[ID]...")
@click.option("--keep", type=click.IntRange(1), metavar="N", help="Keep only the newest N backups.")
@click.option(
    "--older-than",
    "older_than_s",
    type=duration,
    metavar="DURATION",
    help="Remove backups older than this, such as 30d. With --keep, a backup must exceed both "
    "limits.",
)
@_cluster
@click.option("--dry-run", is_flag=True, help="Only list what would be removed.")
@_without_cluster
def prune(backups: Backups, ids: tuple[str, ...], output: Printer, **options: Any) -> None:
    """Remove old backups and their unused blobs.

    --keep and --older-than apply to one cluster's backups, separately for each set of patterns.
    They never remove the newest backup, the newest complete backup, or a backup that is much larger
    than all later ones. If a backup is in progress, blobs are kept until the next prune.
    """
    pruned = backups.prune(ids, cluster=options.pop("whose"), **options)
    verb = "would remove" if options["dry_run"] else "removed"
    blobs = (
        "a backup is running, or was killed a short time ago: unused blobs stay until the next "
        "prune"
        if pruned.postponed
        else f"{verb} {plural(pruned.blobs, 'blob')}, {size(pruned.bytes)}"
    )
    lines = [*(f"{verb} backup {backup_id}" for backup_id in pruned.removed), blobs]
    if pruned.others:
        lines.append(
            f"left {plural(len(pruned.others), 'backup')} of other or unknown clusters alone: see "
            "`peerdisco backup list`"
        )
    output.value(pruned, "\n".join(lines))


@contextmanager
def _reporting(output: Printer, verb: str) -> Iterator[Progress]:
    """Show the progress and the warnings of a backup command during a `with` block.

    If some tags fail, the partial report is printed before the error is raised.
    """
    from peerdisco.client.errors import Incomplete

    try:
        with warnings_printed(), progress_line() as show:
            yield lambda now: show(f"{now.tags} of {now.tags_total} tags, {size(now.bytes)} {verb}")
    except Incomplete as error:
        output.value(error.report, _summary(error.report, verb))
        raise


def _summary(report: Report, verb: str) -> str:

    unchanged = f" ({report.unchanged} unchanged)" if report.unchanged else ""
    return (
        f"backup {report.backup}: {plural(report.tags, 'tag')}{unchanged}; "
        f"{verb} {plural(report.blobs, 'blob')}, {size(report.bytes)}"
    )
