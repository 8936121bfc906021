"""The `peerdisco ddfs` commands for tags, which have the same names as in Disco.

The upload and download commands are in `transfer.py`, and the maintenance commands in `upkeep.py`.
"""

import sys
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any

import click

from peerdisco.cli import transfer, upkeep
from peerdisco.cli.lazy import Group
from peerdisco.cli.tagging import (
    entries,
    existing,
    expand_prefixes,
    hide_argument,
    ignore_option,
    prefix_option,
    print_urls,
    tag_command,
    update_option,
    version_option,
)
from peerdisco_common.plural import plural
from peerdisco_common.units import size
from peerdisco_common.urls import (
    BLOB,
    INPUT_TAG,
    JOB_TAG,
    PINNED_INPUTS_TAG,
    REUSE_TAG,
    RUN_TAG,
    SCHEDULE_TAG,
    blob_id,
)

if TYPE_CHECKING:
    from peerdisco.cli.output import Printer
    from peerdisco.client.ddfs import DDFS
    from peerdisco_common.rest.messages import TagEvent, TagView

JOBS_TAGS = (INPUT_TAG, PINNED_INPUTS_TAG, JOB_TAG, REUSE_TAG, RUN_TAG, SCHEDULE_TAG)
"""Prefixes of the tags in which jobs keep their inputs and results."""


@click.group(cls=Group)
def ddfs() -> None:
    """Store files in the cluster and read them back.

    A blob is immutable bytes; a tag is a named list of blobs, newest first.
    """


@ddfs.command()
@click.argument("prefixes", nargs=-1, metavar="[PREFIX]...")
@click.option("-r", "--recursive", is_flag=True, help="Also print the entries of each tag.")
@click.option("--deleted", is_flag=True, help="List deleted tags that `undelete` can restore.")
@click.option("--lost", is_flag=True, help="List the tags with files that no responding node has.")
@tag_command
def ls(
    prefixes: tuple[str, ...],
    recursive: bool,
    deleted: bool,
    lost: bool,
    files: DDFS,
    output: Printer,
) -> None:
    """List tags by prefix. The exit code is 1 if names may be missing."""
    from peerdisco.client.errors import Unavailable

    if lost:
        if recursive or deleted:
            raise click.UsageError("--lost cannot be combined with --recursive or --deleted")
        _list_lost(prefixes or ("",), files, output)
        return
    if recursive and deleted:
        raise click.UsageError(
            "cannot read the entries of a deleted tag; restore it first with `undelete`"
        )
    names: list[str] = []
    incomplete: Unavailable | None = None
    try:
        for prefix in prefixes or ("",):
            names += files.list(prefix, deleted=deleted)
    except Unavailable as error:
        incomplete = error
    if output.fancy and not prefixes:  # on a terminal, hide the tags that jobs created
        total = len(names)
        names = [name for name in names if not name.startswith(JOBS_TAGS)]
        if total > len(names):
            hint = "`peerdisco ddfs ls disco:` lists them"
            click.echo(f"({plural(total - len(names), 'tag')} of jobs not shown; {hint})", err=True)
    denied: list[str] = []
    if recursive:
        tree, denied = _read_all(files, names)
        lines = [f"{name}{_indented(urls, output)}" for name, urls in tree.items()]
        output.value(tree, "\n".join(lines) if lines else None)
    else:
        output.value(names, "\n".join(names) if names else None)
    for reason in denied:
        click.echo(reason, err=True)
    if incomplete is not None:
        raise incomplete
    if denied:
        sys.exit(1)


def _list_lost(prefixes: tuple[str, ...], files: DDFS, output: Printer) -> None:
    from peerdisco.client.errors import Unavailable

    pages = []
    for prefix in prefixes:
        pages.append(files.cluster.lost_files(prefix=prefix))
        while after := pages[-1].next:
            pages.append(files.cluster.lost_files(prefix=prefix, after=after))
    losses = [loss for page in pages for loss in page.tags]
    is_complete = all(page.is_complete for page in pages)
    if losses or output.json:
        rows = [(loss.tag, loss.lost, loss.blobs) for loss in losses]
        output.table(("Tag", "Lost files", "All files"), rows, losses)
    elif is_complete:
        click.echo("No tag has lost a file.", err=True)
    if not is_complete:
        raise Unavailable(
            "some tags could not be checked, so the list may be incomplete. See `peerdisco status`"
        )


def _read_all(files: DDFS, names: list[str]) -> tuple[dict[str, list[list[str]]], list[str]]:
    """Return the entries of each readable tag, and the errors for tags that need a token."""
    from peerdisco.client.errors import NotFound, TokenNeeded

    tree = {}
    denied = []
    for name in names:
        try:
            tree[name] = files.urls(name)
        except TokenNeeded as error:
            denied.append(error.message)
        except NotFound:
            pass  # deleted since it was listed
    return tree, denied


@ddfs.command()
@click.argument("tag")
@click.option("--version", type=click.IntRange(1), help="Print the entries of this version.")
@tag_command
def get(tag: str, version: int | None, files: DDFS, output: Printer) -> None:
    """Print a tag as JSON."""
    import msgspec

    view = files.get(tag, version=version)
    output.value(view, msgspec.json.format(msgspec.json.encode(view)).decode())


@ddfs.command()
@click.argument("tag")
@click.argument("urls", nargs=-1)
@update_option
@click.option(
    "--delayed",
    is_flag=True,
    help="Ignored: changes are always batched.",
)
@version_option
@tag_command
def tag(
    tag: str,
    urls: tuple[str, ...],
    update: bool,
    delayed: bool,
    if_version: int | None,
    files: DDFS,
    output: Printer,
) -> None:
    """Add URLs to the front of a tag. Without URLs, create the tag if it does not exist."""
    changed = files.tag(tag, entries(urls), update=update, delayed=delayed, if_version=if_version)
    output.value(changed, _summary(changed))


@ddfs.command()
@click.argument("tag")
@click.argument("urls", nargs=-1)
@version_option
@tag_command
def put(
    tag: str, urls: tuple[str, ...], if_version: int | None, files: DDFS, output: Printer
) -> None:
    """Replace all URLs of a tag. Its attributes and tokens are kept."""
    changed = files.put(tag, entries(urls), if_version=if_version)
    output.value(changed, _summary(changed))


@ddfs.command()
@click.argument("tags", nargs=-1, required=True)
@tag_command
def touch(tags: tuple[str, ...], files: DDFS, output: Printer) -> None:
    """Create tags that do not exist."""
    touched = [files.tag(name, []) for name in tags]
    output.value(touched)


@ddfs.command()
@click.argument("source")
@click.argument("target")
@tag_command
def cp(source: str, target: str, files: DDFS, output: Printer) -> None:
    """Copy the entries of a tag to another. Attributes and tokens are not copied."""
    changed = files.put(target, files.urls(source))
    output.value(changed, _summary(changed))


@ddfs.command()
@click.argument("tags", nargs=-1, required=True)
@prefix_option
@tag_command
def urls(tags: tuple[str, ...], prefix: bool, files: DDFS, output: Printer) -> None:
    """List the entries of tags, without expanding nested tags."""
    names = expand_prefixes(files, tags, prefix=prefix)
    print_urls([entry for name in names for entry in files.urls(name)], output)


@ddfs.command()
@click.argument("tags", nargs=-1, required=True)
@ignore_option
@prefix_option
@tag_command
def blobs(
    tags: tuple[str, ...], ignore_missing: bool, prefix: bool, files: DDFS, output: Printer
) -> None:
    """List the blobs of tags, including nested tags."""
    from peerdisco.client.storage.entries import as_stored

    names = existing(
        files, expand_prefixes(files, tags, prefix=prefix), ignore_missing=ignore_missing
    )
    replica_lists: list[list[str]] = []
    for name in names:
        files.get(name)  # this tag must exist, unlike the tags in it
        replica_lists += map(as_stored, files.blobs(name))
    print_urls(replica_lists, output)


@ddfs.command()
@click.argument("tags", nargs=-1, required=True)
@click.option("-w", "--walk", is_flag=True, help="List a tag once for every path that leads to it.")
@ignore_option
@prefix_option
@tag_command
def find(
    tags: tuple[str, ...],
    walk: bool,
    ignore_missing: bool,
    prefix: bool,
    files: DDFS,
    output: Printer,
) -> None:
    """List all tags reachable from the given ones, with entries."""
    roots = expand_prefixes(files, tags, prefix=prefix)
    if walk:
        visits = [
            visit for root in roots for visit in files.walk(root, ignore_missing=ignore_missing)
        ]
        output.value(visits, "\n".join("\t".join(path) for path, _, _ in visits))
        return
    reachable = list(files.findtags(roots, ignore_missing=ignore_missing))
    lines = [
        f"{name}{_indented([*([tag] for tag in inner), *own], output)}"
        for name, inner, own in reachable
    ]
    output.value(reachable, "\n".join(lines))


@ddfs.command()
@click.argument("tags", nargs=-1, required=True)
@prefix_option
@click.option(
    "--now",
    is_flag=True,
    help="Delete permanently with all versions, including tags that are already deleted.",
)
@tag_command
def rm(tags: tuple[str, ...], prefix: bool, now: bool, files: DDFS, output: Printer) -> None:
    """Delete tags. `undelete` can restore them for a week, and they use space until then."""
    if prefix and "" in tags:
        # A script that runs `rm -p "$UNSET"` must not delete every tag.
        raise click.UsageError(
            "an empty prefix matches every tag of the cluster; specify which tags to delete"
        )
    for name in expand_prefixes(files, tags, prefix=prefix):
        if not prefix and not now and not files.exists(name):
            # A mistyped name must not look deleted.
            click.echo(f"tag {name} does not exist", err=True)
            continue
        files.delete(name, now=now)
        output.value({"deleted": name}, f"deleted {name}")


@ddfs.command()
@click.argument("tags", nargs=-1, required=True)
@tag_command
def undelete(tags: tuple[str, ...], files: DDFS, output: Printer) -> None:
    """Restore deleted tags completely. `ls --deleted` lists them."""
    for name in tags:
        view = files.undelete(name)
        output.value(view, _summary(view))


@ddfs.command()
@click.argument("tags", nargs=-1, required=True)
@prefix_option
@tag_command
def stat(tags: tuple[str, ...], prefix: bool, files: DDFS, output: Printer) -> None:
    """Show version, entries, owner, tokens and size of tags."""
    for name in expand_prefixes(files, tags, prefix=prefix):
        view = files.get(name)
        blobs = [entry[0] for entry in files.blobs_of(view) if entry[0].startswith(BLOB)]
        total = sum(files.cluster.blob_size(blob_id(url)) for url in blobs)
        protected = ["reading"] * view.read_protected + ["writing"] * view.write_protected
        summary: dict[str, Any] = {
            "name": view.name,
            "version": view.version,
            "entries": len(view.urls),
            "bytes": total,
            "owner": view.owner,
            "modified": view.modified,
            "read_protected": view.read_protected,
            "write_protected": view.write_protected,
        }
        entries = plural(len(view.urls), "entry")
        text = f"{view.name}: version {view.version}, {entries}, {size(total)}"
        text += f", of {view.owner}" if view.owner else ""
        text += f"; {' and '.join(protected)} requires a token" if protected else ""
        output.value(summary, text)


@ddfs.command()
@click.argument("tag")
@tag_command
def history(tag: str, files: DDFS, output: Printer) -> None:
    """List a tag's changes and its readable versions.

    This also works for deleted tags.
    """
    log = files.history(tag)
    rows = [
        (
            event.version,
            datetime.fromtimestamp(event.at, UTC).strftime("%Y-%m-%d %H:%M:%S UTC"),
            event.by,
            event.what,
            event.entries if event.what in ("append", "replace", "revert") else event.detail,
            "yes" if event.readable else "no",
            _remarks(event, with_summary=output.fancy),
        )
        for event in log.events
    ]
    head = ("Version", "Time", "By", "Change", "Entries or name", "Readable", "Remarks")
    output.table(head, rows, log)


@ddfs.command()
@click.argument("tag")
@click.argument("version", type=click.IntRange(1), required=False)
@click.option(
    "--if-version", type=click.IntRange(1), help="Revert only if this is the tag's newest version."
)
@tag_command
def revert(
    tag: str, version: int | None, if_version: int | None, files: DDFS, output: Printer
) -> None:
    """Restore a version of a tag. Without VERSION, undo the last change of its entries.

    A revert is a new change, so it can be undone too. `history` lists the versions.
    """
    changed = files.revert(tag, version, if_version=if_version)
    action = "undid the last change" if version is None else f"restored version {version}"
    output.value(changed, f"{_summary(changed)} ({action}; now version {changed.version})")


@ddfs.command("drop-versions")
@click.argument("tags", nargs=-1, required=True)
@tag_command
def drop_versions(tags: tuple[str, ...], files: DDFS, output: Printer) -> None:
    """Drop the earlier versions of tags permanently. Their current entries stay."""
    for name in tags:
        files.drop_versions(name)
        output.value({"dropped": name}, f"dropped the earlier versions of {name}")


@ddfs.command()
@click.argument("tag")
@tag_command
def exists(tag: str, files: DDFS, output: Printer) -> None:
    """Check whether a tag exists. The exit code is 1 if it does not."""
    is_present = files.exists(tag)
    output.value(is_present, str(is_present))
    if not is_present:
        sys.exit(1)


@ddfs.command()
@click.argument("tag")
@tag_command
def attrs(tag: str, files: DDFS, output: Printer) -> None:
    """List all attributes of a tag."""
    attributes = files.attrs(tag)
    output.table(("Attribute", "Value"), sorted(attributes.items()), attributes)


@ddfs.command("getattr")
@click.argument("tag")
@click.argument("attribute")
@tag_command
def get_attribute(tag: str, attribute: str, files: DDFS, output: Printer) -> None:
    """Print an attribute of a tag.

    The attribute `ddfs:urls` prints the tag's entries. `ddfs:read-token` and `ddfs:write-token`
    print the tag's tokens, or nothing if the token is not set.
    """
    value = files.getattr(tag, attribute)
    if value is None or isinstance(value, str):
        output.value(value, value or "")
    else:
        print_urls(value, output)


@ddfs.command("setattr")
@click.argument("tag")
@click.argument("attribute")
@click.argument("value")
@tag_command
def set_attribute(tag: str, attribute: str, value: str, files: DDFS, output: Printer) -> None:
    """Set an attribute of a tag."""
    files.setattr(tag, attribute, value)
    output.value({attribute: value})


@ddfs.command("delattr")
@click.argument("tag")
@click.argument("attribute")
@tag_command
def delete_attribute(tag: str, attribute: str, files: DDFS, output: Printer) -> None:
    """Delete an attribute of a tag."""
    files.delattr(tag, attribute)
    output.value({attribute: None})


@ddfs.command()
@click.argument("tag")
@click.argument("new", required=False, callback=hide_argument, metavar="[NEW_TOKEN]")
@click.option("-r", "--read", is_flag=True, help="Change only the read token.")
@click.option("-w", "--write", is_flag=True, help="Change only the write token.")
@click.option("--remove", is_flag=True, help="Remove the tokens.")
@tag_command
def chtok(
    tag: str,
    new: str | None,
    read: bool,
    write: bool,
    remove: bool,
    files: DDFS,
    output: Printer,
) -> None:
    """Change the tokens of a tag. Without NEW_TOKEN, prompt for it or read it from stdin.

    A read token alone does not protect a tag from writes. The write token also allows reads.
    """
    if remove and new is not None:
        raise click.UsageError("--remove does not take a token")
    if new is None and not remove:
        terminal = sys.stdin.isatty()
        new = click.prompt("New token", hide_input=True) if terminal else sys.stdin.readline()
        new = new.rstrip("\n")
    # The read token goes first: our own token no longer works once the write token has changed.
    chosen = [kind for kind, wanted in (("read", read), ("write", write)) if wanted]
    for kind in chosen or ["read", "write"]:
        if new is None:
            files.delattr(tag, f"ddfs:{kind}-token")
        else:
            files.setattr(tag, f"ddfs:{kind}-token", new)
    output.value({"changed": chosen or ["read", "write"]})


for _command in (*transfer.COMMANDS, *upkeep.COMMANDS):
    ddfs.add_command(_command)


def _indented(entries: list[list[str]], output: Printer) -> str:
    """Format a tag's entries as indented lines, to print below the tag's name.

    On a terminal, files are shown by their names instead of their URLs.
    """
    from peerdisco_common.rest.file_names import file_name

    names = [file_name(entry) if output.fancy else None for entry in entries]
    shown = (str(name or "\t".join(entry)) for name, entry in zip(names, entries, strict=True))
    return "".join(f"\n\t{line}" for line in shown)


def _remarks(event: TagEvent, *, with_summary: bool) -> str:
    remarks = [f"to version {event.detail}"] if event.what == "revert" else []
    if with_summary and event.summary:
        remarks.append(event.summary)
    elif event.removed:
        remarks.append(f"removed {event.removed}")
    if event.job:
        remarks.append(f"job {event.job}")
    return ", ".join(remarks)


def _summary(tag: TagView) -> str:
    """Return a one-line summary of a tag after a change, with its number of entries.

    Only the version is known if the caller may write the tag but cannot read it at the moment.
    """
    entries = max(tag.entries, len(tag.urls))
    is_known = entries or tag.modified or tag.owner
    summary = plural(entries, "entry") if is_known else f"version {tag.version}"
    return f"{tag.name}: {summary}"
