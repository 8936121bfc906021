"""What the inputs of a job mean.

A name without a scheme is a file on this machine, which is uploaded under a tag of the job, or else
a tag of the cluster, or a pattern such as `logs/*.gz`. `file://` is a file on each node. A list
contains the replicas of one input.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Container, Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial
from glob import glob
from itertools import groupby
from pathlib import Path
from typing import TYPE_CHECKING

from msgspec.structs import replace

from peerdisco.client.cluster import Cluster
from peerdisco.client.errors import BadInput, NotFound, Refused, TokenNeeded
from peerdisco.client.indexes import over_http, read_index
from peerdisco.client.jobs.output import check_ended, is_external, only_committed, written_table
from peerdisco.client.jobs.remote_files import remote_files
from peerdisco.client.results import Replicas
from peerdisco.client.runs.current import current_run, read_recorded
from peerdisco.client.storage.entries import as_stored, entry_of, without_second_urls
from peerdisco.client.storage.folders import local_table
from peerdisco.client.storage.sources import FILES_AT_ONCE, is_plain, sources_of
from peerdisco.client.storage.upload import upload
from peerdisco.client.tagging.tagnames import default_token, istag, parse_tag
from peerdisco.client.tagging.walking import expand
from peerdisco.client.warnings import did_you_mean
from peerdisco.messages import Cut
from peerdisco.spec.job_options import BYTES
from peerdisco.spec.table_folders import name_in_table
from peerdisco.spec.written_output import SUCCESS, WRITES, is_part
from peerdisco_common.local_paths import with_slashes
from peerdisco_common.rest.disco_urls import blob_of
from peerdisco_common.rest.file_names import Part, file_name, printable_name, readable
from peerdisco_common.rest.messages import BlobView
from peerdisco_common.urls import (
    BLOB,
    DIR,
    FILE,
    READ_BY_NODES,
    TAG,
    file_path,
    has_scheme,
    is_foreign,
)

if TYPE_CHECKING:
    from peerdisco.dataflow.reader_kinds import Dialect

Input = str | Path | Sequence[str]
"""One input: a name or URL, or the URLs of its replicas."""

BAD_REQUEST = 400
FILES_PER_SLOT = 4
"""With at least this many tables for each slot, they are not split."""
HINT_SIMILARITY, TYPO_SIMILARITY = 0.6, 0.7
"""How similar to a known scheme an unknown one must be to get a hint, and to count as a typo."""

UNCUT = Cut()

Location = Path | tuple[str, ...]
"""A file of this machine, or the URLs of an input elsewhere."""
OnProtectedTag = Callable[[str], object]
"""Called with the name of each tag that is read with its token."""
OnTableFile = Callable[[str], object]
"""Called with the path or URL of each file that is found in the folder of a table."""


class TableFile(str):
    """The path or URL of one file in the folder of a table, which keeps its partition columns."""


class TablePattern(str):
    """A path, pattern or URL whose files all keep their partition columns."""


class ProtectedEntry(list[str]):
    """The URLs of one entry of a tag that needs a read token; the job must record that `tag`."""

    def __init__(self, urls: Iterable[str], tag: str) -> None:
        super().__init__(urls)
        self.tag = tag


@dataclass(frozen=True, slots=True)
class PackInputs:
    """The inputs of a job pack.

    Attributes:
        origins: The display names of the inputs, in the same order; empty if none has one.
        pushed: The tag entries of the files that were uploaded for the job.
        cut: How these files were cut into chunks.
    """

    inputs: tuple[tuple[str, ...], ...]
    origins: tuple[str, ...]
    pushed: tuple[tuple[str, ...], ...] = ()
    cut: Cut = UNCUT


def find_inputs(
    cluster: Cluster,
    inputs: Iterable[Input],
    schemes: Iterable[str] = (),
    protected: OnProtectedTag = lambda _: None,
    in_table: OnTableFile = lambda _: None,
) -> list[Location]:
    """Locate each input, without uploading anything. Raises BadInput and TokenNeeded.

    `schemes` are those that functions of the job open.
    """
    listed = _as_list(inputs)
    if not current_run():
        return _locate(cluster, listed, schemes, protected, in_table)

    def list_files(group: list[Input]) -> tuple[list[Location], list[str]]:
        table_files: list[str] = []
        return _locate(cluster, group, schemes, protected, table_files.append), table_files

    found: list[Location] = []
    for is_recorded, members in groupby(listed, is_external):
        group = list(members)
        perform = partial(list_files, group)
        places, names = read_recorded("list files", group, perform) if is_recorded else perform()
        found += places
        for name in names:
            in_table(name)
    return found


def _locate(
    cluster: Cluster,
    inputs: Sequence[Input],
    schemes: Iterable[str],
    protected: OnProtectedTag,
    in_table: OnTableFile,
) -> list[Location]:
    found: list[Location] = []
    named: set[Location] = set()
    for given in inputs:
        if isinstance(given, str | Path) and (parts := written_table(given)):
            table = [(one,) if has_scheme(one) else Path(one) for one in parts]
            for one in parts:
                in_table(one)
            found += table
            named.update(table)
            continue
        try:
            places = _find(cluster, given, protected, in_table)
        except BadInput:
            check_ended(given)  # an unfinished job's output gets a clearer error
            raise
        found += places
        if not isinstance(given, str | Path) or places in ([Path(given)], [(given,)]):
            named.update(places)
    found = only_committed(found, named)
    urls = [url for entry in found if isinstance(entry, tuple) for url in entry]
    if foreign := {url.partition(":")[0]: url for url in urls if is_foreign(url)}:
        _check_schemes(foreign, tuple(schemes))
    return found


def stored_names(cluster: Cluster, found: Sequence[Location]) -> Iterator[str]:
    """Yield the names of the stored files among the inputs, reading tags only as needed."""
    entries = (entry for entry in found if isinstance(entry, tuple))
    for entry in expand(cluster, entries, ignore_missing=True):
        if file := file_name(entry):
            yield file.name


def count_inputs(found: Sequence[Location], *, split: bool) -> int:
    """The minimum number of inputs that the job will have; `split` is as in `push_inputs`."""
    empty = (split and isinstance(entry, Path) and not entry.stat().st_size for entry in found)
    return len(found) - sum(empty)


def push_inputs(
    cluster: Cluster,
    job: str,
    found: Sequence[Location],
    *,
    split: bool,
    rows: Dialect | None = None,
    encoding: str | None = None,
    in_tables: Container[str] = (),
    cut: Cut = UNCUT,
    known: Container[str] = (),
) -> PackInputs:
    """Upload the local files, keeping the order of the inputs; no tag refers to them yet.

    With `split`, files are chunked by lines, or by the `rows` of a dialect, as `DDFS.chunk` does;
    each chunk is one task. Otherwise the job's own reader gets them whole. Files in `in_tables` get
    names that include their partition columns. The size of chunks is that of `cut`, or else chosen
    to suit the cluster. Chunks whose URLs are in `known` are not sent again.
    """
    paths = [entry for entry in found if isinstance(entry, Path)]
    if paths and split and cut.chunk_bytes is None:
        cut = replace(cut, chunk_bytes=_chunk_bytes(cluster, paths, has_rows=rows is not None))
    if paths and split and cut.chunk_bytes:
        blobs = _chunked(cluster, job, paths, encoding, rows, cut, known)
    else:
        blobs = _whole(cluster, job, paths)
    pushed = iter(blobs)
    resolved: list[tuple[tuple[str, ...], str]] = []
    files: list[tuple[str, ...]] = []
    for entry in found:
        if isinstance(entry, Path):
            name = with_slashes(entry)
            name = name_in_table(name) if name in in_tables else name
            for blob, part in next(pushed):
                resolved.append(((blob.url,), f"{part or ''}{printable_name(name)}"))
                files.append(tuple(entry_of(blob, entry.name, part)))
        elif entry[0] in in_tables:
            resolved.append((entry, name_in_table(entry[0])))
        else:
            resolved.append((readable(entry), str(file_name(entry) or "")))
    inputs, origins = zip(*resolved, strict=True) if resolved else ((), ())
    return PackInputs(inputs, origins if any(origins) else (), tuple(files), cut)


Pushed = list[list[tuple[BlobView, Part | None]]]
"""The blobs of each file, each with the part of the file that it holds, or None for all of it."""


def _chunk_bytes(cluster: Cluster, paths: Sequence[Path], *, has_rows: bool) -> int:
    if has_rows and len(paths) >= FILES_PER_SLOT * cluster.slots():
        return 0  # there are enough tasks, and finding the ends of rows is slow
    return cluster.chunk_bytes(sum(path.stat().st_size for path in paths))


def _whole(cluster: Cluster, job: str, paths: Sequence[Path]) -> Pushed:
    blobs: list[BlobView] = []
    for start in range(0, len(paths), FILES_AT_ONCE):
        some = sources_of(paths[start : start + FILES_AT_ONCE])
        with ExitStack() as spools:
            pieces = [spools.enter_context(source.piece(cluster)) for source in some]
            blobs += upload(cluster, pieces, owner=job)
    return [[(blob, None)] for blob in blobs]


def _chunked(
    cluster: Cluster,
    job: str,
    paths: Sequence[Path],
    encoding: str | None,
    rows: Dialect | None,
    cut: Cut,
    known: Container[str],
) -> Pushed:
    from peerdisco.client.storage.chunk_contents import Chunking  # these load zstandard
    from peerdisco.client.storage.chunking import store

    assert cut.chunk_bytes
    chunking = Chunking(
        chunk_bytes=cut.chunk_bytes,
        is_growing=cut.is_growing,
        encoding=None if encoding == BYTES else encoding,
        rows=rows is not None,
        dialect=rows,
        for_job=True,
        is_raw=encoding == BYTES,
    )
    stored = store(cluster, sources_of(paths), chunking, owner=job, known=known)
    return [[(chunk.blob, chunk.part) for chunk in chunks] for chunks in stored]


def _check_schemes(urls: Mapping[str, str], own: tuple[str, ...]) -> None:
    known, similarity = own, TYPO_SIMILARITY
    try:
        from fsspec import available_protocols
    except ImportError:  # the nodes may have it: refuse only what looks like a typo
        is_complete = False
    else:
        known, similarity, is_complete = (*own, *available_protocols()), HINT_SIMILARITY, True
    built_in = [prefix.removesuffix("://") for prefix in READ_BY_NODES if prefix != BLOB]
    for scheme, url in urls.items():
        hint = did_you_mean(scheme, (*built_in, *known), similarity)
        if scheme not in known and (hint or is_complete):
            raise BadInput(
                f"cannot read {url}: unknown scheme {scheme}{hint or '; `schemes` can open it'}"
            )


def _as_list(inputs: Iterable[Input]) -> list[Input]:
    if isinstance(inputs, str | Path):
        return [inputs]
    try:
        given = [inputs] if isinstance(inputs, Replicas) and inputs.output else list(inputs)
        for one in given:
            if isinstance(one, Replicas) and one.output:
                source = one.output if istag(one.output) else f"{one.output.rstrip('/')}/"
                raise BadInput(
                    "the results of a job with an output only name its parts: to read its "
                    f"records, pass input=[{source!r}] with a reader for their format"
                )
        return list(without_second_urls(given))
    except TypeError:
        raise BadInput(f"input must be a list of names or URLs; got {inputs!r}") from None


def _find(
    cluster: Cluster, entry: Input, protected: OnProtectedTag, in_table: OnTableFile
) -> list[Location]:
    """Resolve one input to local files, or to the URLs of inputs elsewhere."""
    if isinstance(entry, ProtectedEntry):
        protected(entry.tag)
    if isinstance(entry, TablePattern):
        places = _find(cluster, str(entry), protected, in_table)
        for place in places:
            in_table(with_slashes(place) if isinstance(place, Path) else place[0])
        return places
    if isinstance(entry, TableFile):
        in_table(entry := str(entry))
        if is_foreign(entry):  # no pattern, whatever its folders are called
            return [(entry,)]
    if isinstance(entry, Path):
        return _local_files(entry, in_table)
    if not isinstance(entry, str):
        if isinstance(entry, bytes) or not isinstance(entry, Iterable):
            raise BadInput(f"an input must be a name, a URL or a list of URLs; got {entry!r:.100}")
        urls = tuple(as_stored(entry))
        if not urls or not all(isinstance(url, str) and has_scheme(url) for url in urls):
            raise BadInput(f"a nested input list must contain replica URLs; got {urls!r}")
        if istag(urls[0]) or urls[0].startswith(DIR):
            return _find(cluster, urls[0], protected, in_table)
        return [tuple(_readable_by_nodes(cluster, url) for url in urls)]
    if istag(entry):
        return _find_tag(cluster, entry, protected)
    if entry.startswith(DIR):
        return [(_readable_by_nodes(cluster, url),) for _, url, _ in read_index(cluster, entry)]
    if is_foreign(entry):
        return [(url,) for url in remote_files(entry, in_table)]
    if entry.startswith(FILE) and os.path.isfile(f"{file_path(entry)}/{SUCCESS}"):
        parts = sorted(filter(is_part, os.listdir(file_path(entry))))  # the output of a job
        return [(f"{entry.rstrip('/')}/{name}",) for name in parts] or [(entry,)]
    if entry.startswith(FILE) and os.path.isdir(file_path(entry)):
        check_ended(entry)
    if has_scheme(entry):
        return [(_readable_by_nodes(cluster, entry),)]
    if Path(entry).exists():
        return _local_files(Path(entry), in_table)
    if "/" not in entry and _tag_exists(cluster, entry):
        return _find_tag(cluster, entry, protected)
    if found := sorted(map(with_slashes, glob(entry, recursive=True))):
        found = [one for one in found if not (Path(one).name == WRITES and Path(one).is_dir())]
        # `**` matches both a folder and its files, so duplicates are dropped.
        return list(
            dict.fromkeys(file for one in found for file in _local_files(Path(one), in_table))
        )
    raise BadInput(
        f"input {entry!r} not found: neither a file on this machine "
        f"({Path(entry).absolute()}) nor a tag of the cluster. For a file that exists on "
        "every node, use file:///path."
    )


def _readable_by_nodes(cluster: Cluster, url: str) -> str:
    """Convert a URL for the nodes to read. A blob's URL is kept, since it has the file name."""
    return url if blob_of(url) or url.startswith(BLOB) else over_http(cluster, url)


def _find_tag(cluster: Cluster, text: str, protected: OnProtectedTag) -> list[Location]:
    """Return the tag's URL, or its current entries if reading it needs a token.

    This way a token never enters a job, and the nodes need none.
    """
    ref = parse_tag(text)
    token = ref.token if ref.token is not None else default_token(write=False)
    if token is None or not cluster.tag(ref.name, token=token).read_protected:
        return [(TAG + ref.name,)]
    protected(ref.name)
    return [tuple(entry) for entry in expand(cluster, [TAG + ref.name], token=token)]


def _local_files(path: Path, in_table: OnTableFile) -> list[Location]:
    """Return the file at a path, or the files of a table if the path is its folder."""
    try:
        if path.is_dir():
            if names := local_table(path):
                for name in names:
                    in_table(with_slashes(path / name))
                return [file for name in names for file in _local_files(path / name, in_table)]
            raise BadInput(f"{path} is a directory; pass the files in it, as in '{path}/*'")
        is_plain(path)
    except OSError as error:
        raise BadInput(f"cannot read {path}: {error.strerror}") from None
    return [path]


def _tag_exists(cluster: Cluster, name: str) -> bool:
    try:
        cluster.attributes(name)
    except TokenNeeded:
        return True
    except Refused as refusal:
        # A bad request means that no tag can have this name.
        if isinstance(refusal, NotFound) or refusal.status == BAD_REQUEST:
            return False
        raise
    return True
