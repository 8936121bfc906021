"""Options and helpers shared by the commands of `peerdisco ddfs`."""

from collections.abc import Callable, Iterable, Sequence
from functools import wraps
from typing import TYPE_CHECKING, Any

import click

from peerdisco.cli.output import storage_command
from peerdisco_common.urls import has_scheme

if TYPE_CHECKING:
    from peerdisco.cli.output import Printer
    from peerdisco.client.cluster import Cluster
    from peerdisco.client.ddfs import DDFS


def hide_argument(_: click.Context, __: click.Parameter, secret: str | None) -> str | None:
    """Hide a secret argument from the process list. This function is a click callback."""
    from peerdisco.host.command_line import hide_secrets

    if secret is not None:
        hide_secrets(secret)
    return secret


def tag_command(function: Callable[..., None]) -> Callable[..., None]:
    """Decorate a `ddfs` command, adding the options `--peer`, `--json` and `--token`.

    The decorated function receives a `DDFS` client as `files`, and a Printer as `output`.
    """

    @wraps(function)
    def command(*args: Any, token: str | None, cluster: Cluster, **options: Any) -> None:
        from peerdisco.client.ddfs import DDFS

        function(*args, files=DDFS(cluster, token=token), **options)

    return click.option(
        "-t",
        "--token",
        callback=hide_argument,
        help="The tag's token. Other users of this machine can see this option in the process "
        "list, so prefer $DDFS_READ_TOKEN and $DDFS_WRITE_TOKEN.",
    )(storage_command(command))


prefix_option = click.option(
    "-p",
    "--prefix",
    is_flag=True,
    help="Treat the arguments as prefixes, and select all tags that start with them.",
)
ignore_option = click.option(
    "-i", "--ignore-missing", is_flag=True, help="Skip tags that do not exist."
)
replicas_option = click.option(
    "-n",
    "--replicas",
    type=click.IntRange(1),
    help="The number of copies of each blob, from 1 to 7. If the tag is new or has fewer "
    "copies, the number is stored in its ddfs:replicas attribute.",
)
durability_option = click.option(
    "--durability",
    type=click.Choice(["local", "quorum", "all"]),
    help="How many copies must exist before the command returns. `local` waits for one node, "
    "and `quorum` waits for two. `all` waits for every replica, and fails while a "
    "replica's node is down.  [default: the tag's ddfs:durability, or quorum]",
)
forceon_option = click.option(
    "-F",
    "--forceon",
    hidden=True,
    expose_value=False,
    help="Ignored; accepted for scripts written for Disco.",
)
update_option = click.option(
    "-u", "--update", is_flag=True, help="Skip entries that the tag already contains."
)
version_option = click.option(
    "--if-version",
    type=click.IntRange(0),
    help="Apply the change only if the tag has this version. Pass 0 to require that the tag "
    "does not exist.",
)


def expand_prefixes(files: DDFS, tags: Iterable[str], *, prefix: bool) -> list[str]:
    """Return the tag names that a command's arguments select.

    With `prefix`, each argument selects all tags whose names begin with it.
    """
    if not prefix:
        return list(tags)
    return [name for tag in tags for name in files.list(tag)]


def entries(urls: Iterable[str]) -> list[list[str]]:
    """Convert command-line arguments to tag entries.

    An argument with several URLs, separated by spaces, becomes one entry with several replicas.
    """
    split = [(url, url.split()) for url in urls]
    return [parts if all(map(has_scheme, parts)) else [url] for url, parts in split]


def existing(files: DDFS, tags: Iterable[str], *, ignore_missing: bool) -> list[str]:
    """Return the given tags, leaving out those that do not exist if `ignore_missing` is set."""
    return [tag for tag in tags if not ignore_missing or files.exists(tag)]


def print_urls(urls: Sequence[Sequence[str]], output: Printer) -> None:
    """Print tag entries, one per line, with tabs between the URLs of an entry's replicas.

    On a terminal, the names of the files are shown too.
    """
    from peerdisco_common.rest.file_names import file_name, readable

    names = [str(file_name(entry) or "") for entry in urls]
    if output.fancy and any(names):
        rows = [(name, *readable(entry)) for name, entry in zip(names, urls, strict=True)]
        output.table(("File", "URL"), [row[:2] for row in rows], urls)
        return
    output.value(urls, "\n".join("\t".join(replicas) for replicas in urls) if urls else None)
