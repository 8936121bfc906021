"""Resolves the inputs of a job, and uploads those that are local files.

A name without a scheme is a file on this machine, which is uploaded under a tag of the job, or else
a tag of the cluster, or a pattern such as `logs/*.gz`. `file://` names files that every node sees.
A list contains the replicas of one input.
"""

import dataclasses
import os
import sys
from collections.abc import Callable, Container, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from glob import glob
from http import HTTPStatus
from itertools import groupby
from pathlib import Path
from typing import TYPE_CHECKING, Any, cast

from msgspec.structs import replace

from peerdisco.client.cluster import Cluster
from peerdisco.client.errors import BadInput, NoFiles, NotFound, Refused, TokenNeeded
from peerdisco.client.indexes import over_http, read_index
from peerdisco.client.jobs.output import check_ended, is_external, only_committed, written_table
from peerdisco.client.jobs.remote_files import remote_files
from peerdisco.client.jobs.shared_files import is_in_folder, match_shared, shared_url
from peerdisco.client.local_files.in_place import may_grow
from peerdisco.client.local_files.uploader import Blobs, Uploader
from peerdisco.client.results import Replicas
from peerdisco.client.steps.current import current_run, read_recorded
from peerdisco.client.steps.rewrites import note_reads
from peerdisco.client.storage.chunks import chunk_sizes
from peerdisco.client.storage.entries import as_stored, entry_of, without_second_urls
from peerdisco.client.storage.folders import local_table
from peerdisco.client.storage.sources import is_plain
from peerdisco.client.table_ids import table_id
from peerdisco.client.tagging.tagnames import default_token, istag, parse_tag
from peerdisco.client.tagging.walking import expand
from peerdisco.client.warnings import did_you_mean
from peerdisco.messages import Cut, Slice
from peerdisco.spec.job_options import BYTES
from peerdisco.spec.writing.table_folders import name_in_table
from peerdisco.spec.writing.written_output import WRITES
from peerdisco_common.local_paths import is_windows, with_slashes
from peerdisco_common.rest.disco_urls import blob_of
from peerdisco_common.rest.file_names import file_name, printable_name, readable
from peerdisco_common.urls import (
    BLOB,
    DIR,
    FILE,
    READ_BY_NODES,
    TAG,
    has_scheme,
    is_foreign,
)

if TYPE_CHECKING:
    from peerdisco.client.storage.chunk_contents import Chunking
    from peerdisco.dataflow.reader_kinds import Dialect

Input = str | Path | Sequence[str]
"""One input: a name or URL, or the URLs of its replicas."""

FILES_PER_SLOT = 4
"""CSV files are not split if there are at least this many of them per slot."""
HINT_SIMILARITY, TYPO_SIMILARITY = 0.6, 0.7
"""The similarity to a known URL scheme at which an unknown scheme gets a hint, or is a typo."""

UNCUT = Cut()

type Location = Path | tuple[str, ...]
"""The path of a local file, or the replica URLs of a remote input."""
type OnProtectedTag = Callable[[str], object]
"""A callback that receives the name of each input tag that is read with a token."""
type OnTableFile = Callable[[str], object]
"""A callback that receives the path or URL of each file found in a table's folder."""


class TableFile(str):
    """The path or URL of one file of a partitioned table.

    The type tells the job to keep the partition columns that are encoded in the path.
    """


class TablePattern(str):
    """A path, pattern or URL that selects files of a partitioned table.

    The type tells the job to keep the partition columns of all those files.
    """


class NamedPath(Path):
    """The absolute path of a local file that a job knows by another name, `input_name`."""

    input_name = ""


class CheckedPath(Path):
    """A local file that the current action has already found and checked."""

    def with_segments(self, *segments: str | os.PathLike[str]) -> Any:
        return Path(*segments)  # A path that is derived from this one has not been checked.


def name_location(location: Location) -> str:
    """Return the name that a job uses for a local file, or the first URL of another input."""
    if isinstance(location, NamedPath) and location.input_name:
        return location.input_name
    return with_slashes(location) if isinstance(location, Path) else location[0]


class ProtectedEntry(list[str]):
    """The URLs of an entry that was read from a tag with a read token.

    `tag` is the name of that tag, which the job must record.
    """

    def __init__(self, urls: Iterable[str], tag: str) -> None:
        super().__init__(urls)
        self.tag = tag


@dataclass(frozen=True, slots=True)
class PackInputs:
    """The inputs of a job pack.

    Attributes:
        origins: The display names of the inputs, in the same order; empty if no input has a name.
        pushed: The tag entries of the files that were uploaded for the job.
        cut: How these files were cut into chunks.
        slices: For each input, its place in a combined blob, or None.
    """

    inputs: tuple[tuple[str, ...], ...]
    origins: tuple[str, ...]
    pushed: tuple[tuple[str, ...], ...] = ()
    cut: Cut = UNCUT
    slices: tuple[Slice | None, ...] = ()

    def find_slices(self) -> dict[str, Slice]:
        """Return the places of the inputs that are in combined blobs, by their own URLs."""
        pairs = zip(self.inputs, self.slices, strict=False)
        return {urls[0]: place for urls, place in pairs if place}


def find_inputs(
    cluster: Cluster,
    inputs: Iterable[Input],
    schemes: Iterable[str] = (),
    protected: OnProtectedTag = lambda _: None,
    in_table: OnTableFile = lambda _: None,
) -> list[Location]:
    """Locate each input without uploading anything. Raises BadInput or TokenNeeded.

    `schemes` lists the URL schemes that the job's own functions open. `protected` is called with
    each tag that needs a read token, and `in_table` with each file in a table's folder.
    """
    listed = _as_list(inputs)
    if not current_run():
        return _locate(cluster, listed, schemes, protected, in_table)

    def list_files(group: list[Input]) -> tuple[list[Location], list[str]]:
        table_files: list[str] = []
        return _locate(cluster, group, schemes, protected, table_files.append), table_files

    note_reads(identify_tables(listed))  # A missing table counts too.
    # A run records its listings of external files, so that it sees the same files after a restart.
    locations: list[Location] = []
    for is_recorded, members in groupby(listed, is_external):
        group = list(members)
        perform = partial(list_files, group)
        places, names = read_recorded("list files", group, perform) if is_recorded else perform()
        locations += places
        for name in names:
            in_table(name)
    note_reads(identify_tables(locations))
    return locations


def identify_tables(inputs: Iterable[Input]) -> Iterator[str]:
    """Yield the `table_id` of each input that a later write could replace, and "" for others."""
    for entry in inputs:
        name = str(entry[0] if isinstance(entry, list | tuple) and entry else entry)
        is_table = name.startswith((TAG, FILE)) or is_foreign(name) or not has_scheme(name)
        yield table_id(name) if is_table else ""


def _locate(
    cluster: Cluster,
    inputs: Sequence[Input],
    schemes: Iterable[str],
    protected: OnProtectedTag,
    in_table: OnTableFile,
) -> list[Location]:
    if all(isinstance(source, CheckedPath) for source in inputs):
        return cast("list[Location]", inputs)
    locations: list[Location] = []
    explicitly_named: set[Location] = set()
    for source in inputs:
        if isinstance(source, Path) and _is_readable_file(source):  # A folder may have thousands.
            locations.append(source)
            explicitly_named.add(source)
            continue
        if isinstance(source, str | Path) and (parts := written_table(source)):
            table = [(part,) if has_scheme(part) else Path(part) for part in parts]
            for part in parts:
                in_table(part)
            locations += table
            explicitly_named.update(table)
            continue
        try:
            places = _resolve_input(cluster, source, protected, in_table)
        except BadInput:
            check_ended(source)  # an unfinished job's output gets a clearer error
            raise
        locations += places
        if not isinstance(source, str | Path) or places in ([Path(source)], [(source,)]):
            explicitly_named.update(places)
    locations = only_committed(locations, explicitly_named)
    urls = [url for entry in locations if isinstance(entry, tuple) for url in entry]
    if foreign := {url.partition(":")[0]: url for url in urls if is_foreign(url)}:
        _check_schemes(foreign, tuple(schemes))
    return locations


def stored_names(cluster: Cluster, locations: Sequence[Location]) -> Iterator[str]:
    """Yield the file names of the inputs that are already stored in the cluster.

    Tags are read only when the iteration reaches them.
    """
    entries = (entry for entry in locations if isinstance(entry, tuple))
    for entry in expand(cluster, entries, ignore_missing=True):
        if file := file_name(entry):
            yield file.name


def count_inputs(locations: Sequence[Location], *, split: bool) -> int:
    """Return a lower bound on the number of inputs that the job will have.

    The argument `split` has the same meaning as in `push_inputs`.
    """
    empty = (split and isinstance(entry, Path) and not entry.stat().st_size for entry in locations)
    return len(locations) - sum(empty)


def push_inputs(
    cluster: Cluster,
    job: str,
    locations: Sequence[Location],
    *,
    split: bool,
    rows: Dialect | None = None,
    encoding: str | None = None,
    in_tables: Container[str] = (),
    cut: Cut = UNCUT,
    uploader: Uploader | None = None,
    in_place: Mapping[Path, str] = {},
    never_sent: Container[Path] = (),
    stays_whole: Callable[[Path, int], bool] | None = None,
) -> PackInputs:
    """Upload a job's local input files, and return all inputs in their original order.

    No tag refers to the uploaded blobs yet.

    Args:
        cluster: The cluster that receives the files.
        job: The job's name.
        locations: The job's inputs. Only paths are uploaded.
        split: Whether to divide files into chunks, each of which becomes a task. Otherwise, the
            job's reader receives whole files.
        rows: The CSV dialect, if chunks must end between CSV rows instead of between lines.
        encoding: The encoding of the text files.
        in_tables: The files whose stored names must include their partition folders.
        cut: The chunk size. By default, the size is chosen to suit the cluster.
        uploader: The uploader that all inputs of the job share.
        in_place: The URLs of files that the node can read directly. Such a file is uploaded only
            if it is divided, or is a text file that may still grow.
        never_sent: The files of `in_place` that are not uploaded even then.
        stays_whole: Returns True if a file must be one chunk, given the smallest size of a chunk.
    """
    paths = [entry for entry in locations if isinstance(entry, Path) and entry not in never_sent]
    if paths and split and cut.chunk_bytes is None:
        cut = replace(
            cut, chunk_bytes=_choose_chunk_bytes(cluster, paths, has_rows=rows is not None)
        )
    chunking = _choose_chunking(cut, encoding, rows) if paths and split else None
    # An append would fail a query that reads the file in place, but it does not affect a copy.
    sent = [
        path for path in paths if chunking or path not in in_place or (split and may_grow(path))
    ]
    uploader = uploader or Uploader(cluster, job)
    blobs = _store_files(uploader, sent, chunking, stays_whole)
    resolved: list[tuple[tuple[str, ...], str, Slice | None]] = []
    files: list[tuple[str, ...]] = []
    for entry in locations:
        if isinstance(entry, Path):
            name = name_location(entry)
            name = name_in_table(name) if name in in_tables else name
            if entry not in blobs:
                resolved.append(((in_place[entry],), printable_name(name), None))
            for blob, part in blobs.get(entry, ()):
                place = uploader.slices.get((entry, blob.id))
                resolved.append(((blob.url,), f"{part or ''}{printable_name(name)}", place))
                if place is None:
                    files.append(tuple(entry_of(blob, entry.name, part)))
        elif entry[0] in in_tables:
            resolved.append((entry, name_in_table(entry[0]), None))
        else:
            resolved.append((readable(entry), str(file_name(entry) or ""), None))
    inputs, origins, slices = zip(*resolved, strict=True) if resolved else ((), (), ())
    files += dict.fromkeys((place.url,) for place in slices if place)
    return PackInputs(inputs, origins if any(origins) else (), tuple(files), cut, slices)


def _store_files(
    uploader: Uploader,
    paths: Sequence[Path],
    chunking: Chunking | None,
    stays_whole: Callable[[Path, int], bool] | None,
) -> dict[Path, Blobs]:
    if chunking is None or stays_whole is None:
        return uploader.store(paths, chunking)
    smallest = next(chunk_sizes(chunking.chunk_bytes, is_growing=chunking.is_growing))
    whole = dict.fromkeys(path for path in paths if stays_whole(path, smallest))
    undivided = dataclasses.replace(chunking, chunk_bytes=sys.maxsize, is_growing=False)
    divided = [path for path in paths if path not in whole]
    return uploader.store(divided, chunking) | uploader.store(list(whole), undivided)


def _choose_chunk_bytes(cluster: Cluster, paths: Sequence[Path], *, has_rows: bool) -> int:
    if has_rows and len(paths) >= FILES_PER_SLOT * cluster.slots():
        return 0  # there are enough tasks, and finding the ends of rows is slow
    return cluster.chunk_bytes(sum(path.stat().st_size for path in paths))


def _choose_chunking(cut: Cut, encoding: str | None, rows: Dialect | None) -> Chunking | None:
    if not cut.chunk_bytes:
        return None
    from peerdisco.client.storage.chunk_contents import Chunking  # slow to import

    return Chunking(
        chunk_bytes=cut.chunk_bytes,
        is_growing=cut.is_growing,
        encoding=None if encoding == BYTES else encoding,
        rows=rows is not None,
        dialect=rows,
        for_job=True,
        is_raw=encoding == BYTES,
    )


def _check_schemes(urls: Mapping[str, str], custom: tuple[str, ...]) -> None:
    """Raise BadInput for an unknown scheme. `urls` maps each scheme to an example URL."""
    known = custom
    similarity = TYPO_SIMILARITY
    try:
        from fsspec import available_protocols
    except ImportError:  # the nodes may have it: refuse only what looks like a typo
        is_complete = False
    else:
        known = (*custom, *available_protocols())
        similarity = HINT_SIMILARITY
        is_complete = True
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
        entries = [inputs] if isinstance(inputs, Replicas) and inputs.output else list(inputs)
        for entry in entries:
            if isinstance(entry, Replicas) and entry.output:
                source = entry.output if istag(entry.output) else f"{entry.output.rstrip('/')}/"
                raise BadInput(
                    "this job wrote its records to an output, so its results are only a list of "
                    f"file names. To read the records, pass input=[{source!r}] with a reader for "
                    "their format"
                )
        return list(without_second_urls(entries))
    except TypeError:
        raise BadInput(f"input must be a list of names or URLs; got {inputs!r}") from None


def _resolve_input(
    cluster: Cluster, entry: Input, protected: OnProtectedTag, in_table: OnTableFile
) -> list[Location]:
    """Resolve one input to local files, or to the URLs of inputs elsewhere."""
    if isinstance(entry, ProtectedEntry):
        protected(entry.tag)
    if isinstance(entry, TablePattern):
        places = _resolve_input(cluster, str(entry), protected, in_table)
        for place in places:
            in_table(name_location(place))
        return places
    if isinstance(entry, TableFile):
        entry = str(entry)
        in_table(entry)
        if is_foreign(entry) or entry.startswith(FILE):
            return [(entry,)]  # This is not a pattern, whatever its folders are called.
    if isinstance(entry, Path):
        return _local_files(entry, in_table)
    if not isinstance(entry, str):
        if isinstance(entry, bytes) or not isinstance(entry, Iterable):
            raise BadInput(f"an input must be a name, a URL or a list of URLs; got {entry!r:.100}")
        urls = tuple(as_stored(entry))
        if not urls or not all(isinstance(url, str) and has_scheme(url) for url in urls):
            raise BadInput(f"a nested input list must contain replica URLs; got {urls!r}")
        if istag(urls[0]) or urls[0].startswith(DIR):
            return _resolve_input(cluster, urls[0], protected, in_table)
        return [tuple(_readable_by_nodes(cluster, url) for url in urls)]
    if istag(entry):
        return _find_tag(cluster, entry, protected)
    if entry.startswith(DIR):
        return [(_readable_by_nodes(cluster, url),) for _, url, _ in read_index(cluster, entry)]
    if is_foreign(entry):
        return [(url,) for url in remote_files(entry, in_table)]
    if entry.startswith(FILE):
        return _shared_files(entry, in_table)
    if has_scheme(entry):
        return [(_readable_by_nodes(cluster, entry),)]
    if Path(entry).exists():
        return _local_files(Path(entry), in_table)
    if "/" not in entry and _tag_exists(cluster, entry):
        return _find_tag(cluster, entry, protected)
    if matches := glob(entry, recursive=True):
        return _matched_files(matches, in_table)
    raise (NoFiles if is_in_folder(entry) else BadInput)(
        f"input {entry!r} not found: neither a file on this machine "
        f"({Path(entry).absolute()}) nor a tag of the cluster. For a file that exists on "
        "every node, use file:///path."
    )


def _shared_files(url: str, in_table: OnTableFile) -> list[Location]:
    """Expand a `file://` URL by the same rules as a local path."""
    matches = match_shared(url)
    if not matches:
        return [(url,)]
    files = _matched_files(matches, lambda path: in_table(shared_url(path)), shared_url)
    return [(shared_url(str(file)),) for file in files]


def _matched_files(
    matches: Iterable[str], in_table: OnTableFile, show: Callable[[Path], str] = str
) -> list[Location]:
    paths = map(Path, sorted(map(with_slashes, matches)))
    wanted = (path for path in paths if not (path.name == WRITES and path.is_dir()))
    # `**` matches both a folder and its files, so duplicates are dropped.
    return list(
        dict.fromkeys(file for path in wanted for file in _local_files(path, in_table, show))
    )


def _readable_by_nodes(cluster: Cluster, url: str) -> str:
    """Convert an input URL to a form that the nodes can read.

    A blob's URL is returned unchanged, because it contains the file's name.
    """
    return url if blob_of(url) or url.startswith(BLOB) else over_http(cluster, url)


def _find_tag(cluster: Cluster, text: str, protected: OnProtectedTag) -> list[Location]:
    """Return the tag's URL, or the tag's current entries if reading it requires a token.

    As a result, a token is never stored in a job, and the nodes do not need one.
    """
    ref = parse_tag(text)
    token = ref.token if ref.token is not None else default_token(write=False)
    if token is None or not cluster.tag(ref.name, token=token).read_protected:
        return [(TAG + ref.name,)]
    protected(ref.name)
    return [tuple(entry) for entry in expand(cluster, [TAG + ref.name], token=token)]


def _local_files(
    path: Path, in_table: OnTableFile, show: Callable[[Path], str] = str
) -> list[Location]:
    """Expand a local path to a list of input files.

    A file yields itself, and a table's folder yields the table's files. `show` converts a folder's
    path to the form that the user has used.
    """
    if _is_readable_file(path):
        return [path]  # This saves opening each of thousands of files.
    try:
        if path.is_dir():
            if names := local_table(path):
                for name in names:
                    in_table(with_slashes(path / name))
                return [file for name in names for file in _local_files(path / name, in_table)]
            folder = show(path)
            raise BadInput(f"{folder} is a directory; pass the files in it, as in '{folder}/*'")
        is_plain(path)
    except OSError as error:
        raise BadInput(f"cannot read {path}: {error.strerror}") from None
    return [path]


def _is_readable_file(path: Path) -> bool:
    return os.path.isfile(path) and os.access(path, os.R_OK) and not is_windows()


def _tag_exists(cluster: Cluster, name: str) -> bool:
    try:
        cluster.attributes(name)
    except TokenNeeded:
        return True
    except Refused as refusal:
        # A bad request means that no tag can have this name.
        if isinstance(refusal, NotFound) or refusal.status == HTTPStatus.BAD_REQUEST:
            return False
        raise
    return True
