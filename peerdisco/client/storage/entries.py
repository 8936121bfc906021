"""The entries of tags and their file names; `peerdisco_webui.rest.file_names` has the format."""

from __future__ import annotations

import time
from collections.abc import Sequence

from peerdisco_common.urls import DISCO, blob_id
from peerdisco_webui.rest.file_names import Part, chunk_url, file_url
from peerdisco_webui.rest.messages import BlobView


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
