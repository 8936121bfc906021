"""Commands of `peerdisco ddfs` that upload and download: push, chunk, pull, cat, xcat."""

import errno
import math
import os
import sys
from collections.abc import Iterable, Iterator
from glob import glob
from itertools import pairwise
from pathlib import Path
from typing import TYPE_CHECKING, Any, BinaryIO, cast

import click

from peerdisco.cli.output import progress_line, warnings_printed
from peerdisco.cli.tagging import (
    durability_option,
    expand_prefixes,
    forceon_option,
    ignore_option,
    prefix_option,
    print_urls,
    replicas_option,
    tag_command,
)
from peerdisco_common.local_paths import is_windows, with_slashes
from peerdisco_common.urls import TAG, has_scheme

if TYPE_CHECKING:
    from peerdisco.cli.output import Printer
    from peerdisco.client.ddfs import DDFS, Stored

COPY_BYTES = 1 << 20
MIB = 1 << 20
LEFT_OUT_SHOWN = 20


def _in_bytes(_context: click.Context, _option: click.Parameter, mebibytes: float) -> int:
    if not math.isfinite(mebibytes):
        raise click.BadParameter(f"{mebibytes} is not a valid size.")
    return max(1, int(mebibytes * MIB))


_update_option = click.option(
    "-u",
    "--update",
    is_flag=True,
    help="Skip unchanged files, and replace files that have grown. Other changes are refused.",
)
jobs_option = click.option(
    "-j",
    "--jobs",
    is_flag=True,
    help="Treat the arguments as job names, and use the jobs' results.",
)


@click.command()
@click.argument("tag")
@click.argument("names", nargs=-1, required=True, metavar="FILE...")
@click.option("-r", "--recursive", is_flag=True, help="Also push the files in directories.")
@click.option(
    "--keep-paths", is_flag=True, help="Name each file by its path as given, with directories."
)
@click.option(
    "-x",
    "--tarballs",
    is_flag=True,
    help="Treat the files as tar archives, and push their contents.",
)
@click.option("-z", "--compress", is_flag=True, help="With -x: compress each file with gzip.")
@click.option(
    "-I", "--include", default="", metavar="TEXT", help="Only files whose name contains this text."
)
@click.option(
    "-E", "--exclude", default="", metavar="TEXT", help="Skip files whose name contains this text."
)
@replicas_option
@durability_option
@forceon_option
@_update_option
@tag_command
def push(
    tag: str,
    names: tuple[str, ...],
    recursive: bool,
    keep_paths: bool,
    tarballs: bool,
    compress: bool,
    include: str,
    exclude: str,
    replicas: int | None,
    durability: str | None,
    update: bool,
    files: DDFS,
    output: Printer,
) -> None:
    """Store each file unchanged as one blob in a tag. `-` is standard input.

    After a connection failure, the upload of a large file resumes where it stopped. A folder that
    Spark or pandas wrote is stored with its partition columns.
    """
    if compress and not tarballs:
        raise click.UsageError("-z compresses the files in archives, so it requires -x.")
    sources: Iterable[Any] = _paths(names, recursive=recursive, tables=not tarballs)
    if tarballs:
        sources = (
            (content, member)
            for name in sources
            for member, content, _ in files.tarblobs(
                name, compress=compress, include=include, exclude=exclude, safe_names=False
            )
        )
    else:
        sources = [
            name
            for name in sources
            if include in str(name) and not (exclude and exclude in str(name))
        ]
        if keep_paths:
            sources = list(map(_named_by_path, sources))
        elif recursive:
            _warn_of_equal_names(sources)
    with warnings_printed():
        stored = files.push(tag, sources, replicas=replicas, update=update, durability=durability)
    _print_stored(stored, output)


def _named_by_path(file: Any) -> Any:
    """Pair a local file with the name to store it under, which is derived from its path.

    As in tar, a leading `/` or `..` is removed from the name.
    """
    if not isinstance(file, str | Path) or has_scheme(str(file)):
        return file
    parts = os.path.splitdrive(os.path.normpath(file))[1].split(os.sep)
    return file, "/".join(part for part in parts if part not in ("", os.pardir))


def _warn_of_equal_names(files: Iterable[Any]) -> None:
    from peerdisco.client.warnings import warn

    first: dict[str, Path] = {}
    for path in (Path(file) for file in files if isinstance(file, str | Path)):
        if (other := first.setdefault(path.name, path)) != path:
            with warnings_printed():
                warn(
                    f"{other} and {path} both get the name {path.name}; --keep-paths stores "
                    "their directories too"
                )
            return


@click.command()
@click.argument("tag")
@click.argument("names", nargs=-1, required=True, metavar="FILE_OR_URL...")
@click.option(
    "-S",
    "--size",
    type=click.FloatRange(0.001),
    callback=_in_bytes,
    default=32.0,
    show_default=True,
    help="Size of a chunk, in MiB.",
)
@click.option(
    "-Z",
    "--max-record",
    type=click.FloatRange(0.000001),
    callback=_in_bytes,
    default=64.0,
    show_default=True,
    help="Maximum record size, in MiB.",
)
@click.option(
    "-R",
    "--reader",
    metavar="KIND",
    help="Where to split the input. `lines` splits after any line, `csv` respects quoted line "
    "breaks, and `tsv` splits between unquoted rows. MODULE:FUNCTION names a map_reader that "
    "yields records.  [default: csv for .csv and .tsv files, even if compressed, and "
    "otherwise lines]",
)
@click.option(
    "--encoding", help="Encoding of the text.  [default: UTF-8, or from the byte order mark]"
)
@click.option(
    "--format",
    "form",
    type=click.Choice(["zstd", "plain", "disco"]),
    default="zstd",
    show_default=True,
    help="The format of the chunks. Jobs and `cat` can read every format.",
)
@replicas_option
@durability_option
@forceon_option
@_update_option
@tag_command
def chunk(
    tag: str,
    names: tuple[str, ...],
    size: int,
    max_record: int,
    reader: str | None,
    encoding: str | None,
    form: str,
    replicas: int | None,
    durability: str | None,
    update: bool,
    files: DDFS,
    output: Printer,
) -> None:
    """Split inputs into chunks in a tag, never within a record. `-` is standard input.

    Compressed inputs are decompressed, and text is converted to UTF-8. A job reads all lines of all
    files, headers included; with `map_reader=csv_reader` it gets table rows by column name.
    """
    from peerdisco.cli.program import load_function

    with warnings_printed():
        stored = files.chunk(
            tag,
            list(_paths(names, recursive=False)),
            replicas=replicas,
            reader=load_function(reader) if reader and {":", "."} & set(reader) else reader,
            chunk_size=size,
            max_record_size=max_record,
            format=form,
            update=update,
            durability=durability,
            encoding=encoding,
        )
    _print_stored(stored, output)


@click.command()
@click.argument("tag")
@click.argument("folder", metavar="DIR", type=click.Path(file_okay=False, path_type=Path))
@click.option("--overwrite", is_flag=True, help="Replace files that exist.")
@tag_command
def pull(tag: str, folder: Path, overwrite: bool, files: DDFS, output: Printer) -> None:
    """Download the files in a tag to a directory.

    Pushed files are restored byte for byte, and the chunks of a file are joined again. Duplicate
    names are numbered, newest first. If any file already exists, nothing is written. The command
    prints the paths of the files.
    """
    from peerdisco_common.rest.file_names import printable_name

    with warnings_printed(), progress_line() as show:
        paths = files.download(
            tag,
            folder,
            overwrite=overwrite,
            progress=lambda done, total: show(f"{done} of {total} files"),
        )
    names = [printable_name(str(path)) for path in paths]
    output.value(names, "\n".join(names) or None)


@click.command()
@click.argument("names", nargs=-1, required=True, metavar="TAG_OR_URL...")
@jobs_option
@ignore_option
@prefix_option
@tag_command
def cat(
    names: tuple[str, ...],
    jobs: bool,
    ignore_missing: bool,
    prefix: bool,
    files: DDFS,
    output: Printer,
) -> None:
    """Write the contents of tags or URLs to standard output.

    Chunks are written as text, and pushed files are written byte for byte. For a CSV table that a
    job wrote in several parts, the header is printed only once.
    """
    from peerdisco.client.errors import BadInput
    from peerdisco.client.opening import open_any
    from peerdisco.client.storage.batches import read_ahead
    from peerdisco.client.storage.parts import skip_repeated_header
    from peerdisco.dataflow.errors import CorruptRecords, NoText
    from peerdisco_common.rest.file_names import file_name, is_file

    del output
    target = sys.stdout.buffer
    lacks_newline = False
    entries = _entries(files, names, jobs, ignore_missing, prefix)
    fetched = read_ahead(files.cluster, entries, lambda entry: entry[0] if entry else "")
    for number, (replicas, contents) in enumerate(fetched):
        with open_any(files.cluster, replicas, contents) as file:
            if number:
                skip_repeated_header(replicas, lambda: file)
            text, is_chunk = _text(cast("BinaryIO", file), is_file=is_file(replicas))
            last = b""
            try:
                while block := text.read(COPY_BYTES):
                    if lacks_newline and not last:
                        target.write(b"\n")
                    target.write(block)
                    last = block
            except (CorruptRecords, NoText) as error:
                raise BadInput(f"{file_name(replicas) or replicas[0]}: {error}") from error
        if last:
            lacks_newline = is_chunk and not last.endswith(b"\n")
    target.flush()


def _text(file: BinaryIO, *, is_file: bool) -> tuple[BinaryIO, bool]:
    """Return the stream that `cat` prints for a blob, and whether the blob is a chunk.

    A chunk is decoded to text. Any other blob is printed unchanged.
    """
    from peerdisco.dataflow.formats import ReadOptions, identify

    if is_file:
        return file, False
    form, file = identify(file)
    return (form.text(file, ReadOptions()), True) if form.is_chunk else (file, False)


@click.command()
@click.argument("names", nargs=-1, required=True, metavar="TAG_OR_URL...")
@click.option(
    "-R",
    "--reader",
    metavar="MODULE:FUNCTION",
    help="A function that reads each blob.  [default: read records or lines]",
)
@jobs_option
@ignore_option
@prefix_option
@tag_command
def xcat(
    names: tuple[str, ...],
    reader: str | None,
    jobs: bool,
    ignore_missing: bool,
    prefix: bool,
    files: DDFS,
    output: Printer,
) -> None:
    """Print the records in tags or URLs, one per line. Tabs separate key and value."""
    from peerdisco.cli.program import load_function

    urls = _entries(files, names, jobs, ignore_missing, prefix)
    output.records(urls, load_function(reader) if reader else None, files.cluster)


def _entries(
    files: DDFS, names: Iterable[str], jobs: bool, ignore_missing: bool, prefix: bool
) -> Iterator[list[str]]:
    """Yield the replica URLs of each blob in the given tags, URLs or jobs."""
    from peerdisco.client.storage.entries import as_stored
    from peerdisco_common.rest.disco_urls import blob_of

    for previous_name, name in pairwise(["", *expand_prefixes(files, names, prefix=prefix)]):
        if jobs:
            from peerdisco.cli.job_names import resolve_job
            from peerdisco.client.job import Job

            job = resolve_job(files.cluster, name)
            yield from Job(job, files.cluster).wait(show=False, timeout=0)
        elif previous_name and blob_of(name) == previous_name:
            continue  # `ddfs urls` prints two URLs for a blob, and the shell splits them
        elif has_scheme(name) and not name.startswith(TAG):
            yield [name]
        elif not ignore_missing or files.exists(name):
            yield from map(as_stored, files.blobs(name, ignore_missing=ignore_missing))


def _print_stored(stored: Stored, output: Printer) -> None:
    tag, urls = stored
    print_urls(urls, output)
    if output.fancy:
        click.echo(f"{tag.name}: {len(urls)} new entries", err=True)
    if stored.left_out:
        shown = ", ".join(stored.left_out[:LEFT_OUT_SHOWN])
        more = len(stored.left_out) - LEFT_OUT_SHOWN
        rest = f" and {more} more" if more > 0 else ""
        click.echo(f"skipped, already in {tag.name}: {shown}{rest}", err=True)


def _expand_wildcards(names: Iterable[str]) -> Iterator[str]:
    """Expand patterns on Windows, whose shells leave that to the command."""
    for name in names:
        is_pattern = is_windows() and not has_scheme(name) and not os.path.lexists(name)
        matches = sorted(map(with_slashes, glob(name, recursive=True))) if is_pattern else []
        yield from matches or [name]


def _paths(names: Iterable[str], *, recursive: bool, tables: bool = False) -> Iterator[Any]:
    """Yield the files in the order given; a directory's files are sorted by name."""
    from peerdisco.client.storage.folders import is_table, with_tables

    for name in _expand_wildcards(names):
        if name == "-":
            yield sys.stdin.buffer
        elif recursive and Path(name).is_dir():
            yield from (
                path
                for path in sorted(Path(name).rglob("*"), key=lambda entry: entry.parts)
                if path.is_file()
            )
        elif tables and is_table(name):
            yield from with_tables([name])
        elif os.path.isdir(name):  # Path.is_dir would raise for a long raw:// URL
            hint = "Is a directory; pass the files in it, as in DIR/*, or use `push -r`"
            raise IsADirectoryError(errno.EISDIR, hint, name)
        else:
            yield name


COMMANDS = (push, chunk, pull, cat, xcat)
