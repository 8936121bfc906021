"""The entries of tags and their file names; `peerdisco_common.rest.file_names` has the format."""

from __future__ import annotations

import time
from collections.abc import Iterable, Iterator, Sequence
from typing import Any, TypeVar

from peerdisco_common.rest.disco_urls import blob_of
from peerdisco_common.rest.file_names import Part, chunk_url, file_name, file_url
from peerdisco_common.rest.messages import BlobView
from peerdisco_common.urls import DISCO, blob_id

T = TypeVar("T")


class ChunkEntry(list[str]):
    """The entry of a chunk as `DDFS.blobs` returns it: a list of one URL, as in the first release.

    It remembers the second URL, which has the file name, for jobs and tags that it is passed to.
    For programs of the second release that URL is still `entry[1]`, and equality ignores it.
    """

    def __init__(self, blob: str, named: str) -> None:
        super().__init__([blob])
        self.named = named

    def __getitem__(self, index: Any) -> Any:
        return self.named if index == len(self) == 1 else super().__getitem__(index)

    def __eq__(self, other: object) -> bool:
        return other in (list(self), as_stored(self))

    def __ne__(self, other: object) -> bool:
        return not self == other

    __hash__ = None

    def __reduce__(self) -> tuple[type[list[str]], tuple[list[str]]]:
        """Pickled as a plain list, since nodes of earlier releases lack this class."""
        return list, (list(self),)


def as_listed(entry: list[str]) -> list[str]:
    """Convert an entry of a tag to the form that `DDFS.blobs` returns."""
    file = file_name(entry) if len(entry) == 2 else None
    return entry if file is None or file.part is None else ChunkEntry(*entry)


def as_stored(entry: Iterable[str]) -> list[str]:
    """The inverse of `as_listed`: all URLs of an entry."""
    return [*entry, entry.named] if isinstance(entry, ChunkEntry) else list(entry)


def without_second_urls(inputs: Iterable[T]) -> Iterator[T]:
    """Yield inputs, but skip a blob's named URL if it directly follows the blob's plain URL.

    Programs flatten the entries of tags, and would read such blobs twice.
    """
    before = None
    for one in inputs:
        if not (isinstance(one, str) and isinstance(before, str) and blob_of(one) == before):
            yield one
        before = one


def entry_of(blob: BlobView, name: str, part: Part | None = None) -> list[str]:
    """The tag entry for a file or one of its chunks; `name` may be empty."""
    if not name:
        return [blob.url]
    if part is not None:
        return [blob.url, chunk_url(blob.id, name, part)]
    return [blob.url, file_url(blob.id, name, time.time_ns() / 1e9)]


def name_in(entry: Sequence[str]) -> str:
    """The name that Disco's programs see for an entry; its blob id if it has no name."""
    return blob_name(next((url for url in entry if url.startswith(DISCO)), entry[0]))


def blob_name(url: str) -> str:
    """The name in the URL of a blob, without directories and timestamp."""
    return blob_id(url.rpartition("/")[2].partition("$")[0])
