"""Converts the `files` argument of `DDFS.push`, `chunk` and `save` into upload sources."""

from collections.abc import Callable, Iterable, Iterator
from dataclasses import replace
from typing import cast

from peerdisco.client.errors import BadInput
from peerdisco.client.storage.entries import as_stored
from peerdisco.client.storage.folders import with_tables
from peerdisco.client.storage.sources import File, NamedFile, UploadSource, source_of, sources_of
from peerdisco.client.tagging.tagnames import istag
from peerdisco_common.rest.file_names import file_name, printable_name
from peerdisco_common.urls import BLOB, DISCO, WEB, has_scheme

REMOTE_SCHEMES = (BLOB, DISCO, *WEB)
"""The prefixes of URLs that refer to the same data on every machine."""


def list_push_sources(
    files: File | Iterable[File | NamedFile], *, distinct: bool
) -> Iterator[UploadSource]:
    """Convert the `files` argument of `push` to an iterator of upload sources.

    A list is checked completely before anything is stored.

    An iterator is consumed lazily, since it may yield more open files than a process may have.
    """
    check = _check_distinct_names if distinct else iter
    if isinstance(files, Iterator) and not hasattr(files, "read"):
        return check(map(source_of, with_tables(cast("Iterator[File | NamedFile]", files))))
    return iter(list(check(sources_of(with_tables(as_file_list(files))))))


def _check_distinct_names(sources: Iterable[UploadSource]) -> Iterator[UploadSource]:
    """Yield the upload sources, raising BadInput if two of them have the same blob name.

    A push with `update=True` could otherwise not tell which file has changed.
    """
    seen: dict[str, str] = {}
    for source in sources:
        if source.blob_name in seen:
            raise BadInput(
                f"{seen[source.blob_name]} and {source.name} would both be stored as "
                f"{printable_name(source.blob_name)}, but an update identifies files by their "
                "names: pass (file, name) pairs or --keep-paths, or push without update"
            )
        if source.blob_name:
            seen[source.blob_name] = source.name
        yield source


def list_chunk_sources(
    files: File | Iterable[File | NamedFile], list_blobs: Callable[[str], list[list[str]]]
) -> list[UploadSource]:
    """Convert the `files` argument of `chunk` to upload sources, replacing each tag by its blobs.

    `list_blobs` returns the entries of a tag and of its nested tags.
    """
    sources: list[UploadSource] = []
    for file in as_file_list(files):
        if isinstance(file, str) and istag(file):
            for replicas in map(as_stored, list_blobs(file)):
                known = file_name(replicas)
                url = _require_remote(replicas[0], file)
                blob = source_of((url, known.name if known else ""))
                sources.append(replace(blob, part=known.part if known else None))
        else:
            sources.append(source_of(file))
    return sources


def _require_remote(url: str, tag: str) -> str:
    """Return a tag entry's URL unchanged, or raise BadInput if it could refer to a local file.

    Otherwise anyone who may change the tag could make us upload any file that we can read.
    """
    if url.startswith(REMOTE_SCHEMES) and has_scheme(url):
        return url
    raise BadInput(
        f"{tag} contains {url}, but only URLs that begin with {', '.join(REMOTE_SCHEMES)} "
        "are read from a tag; to use a file on this machine, pass its path"
    )


def as_file_list(files: File | Iterable[File | NamedFile]) -> list[File | NamedFile]:
    """Return one file, or an iterable of files, as a list. An open file counts as one file."""
    is_many = isinstance(files, Iterable) and not isinstance(files, str | bytes)
    single = not is_many or hasattr(files, "read")
    return [cast("File", files)] if single else list(cast("Iterable[File | NamedFile]", files))
