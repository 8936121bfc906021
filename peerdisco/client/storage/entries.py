"""The names of blobs in tags. `peerdisco_webui.rest.file_names` has their stored form."""

from __future__ import annotations

import time
from collections.abc import Sequence

from peerdisco_common.urls import DISCO, blob_id
from peerdisco_webui.rest.file_names import Part, chunk_url, file_url
from peerdisco_webui.rest.messages import BlobView


def entry_of(blob: BlobView, name: str, part: Part | None = None) -> list[str]:
    """What a tag holds of a file, which may have no name, or of a chunk of one."""
    if not name:
        return [blob.url]
    if part is not None:
        return [blob.url, chunk_url(blob.id, name, part)]
    return [blob.url, file_url(blob.id, name, time.time_ns() / 1e9)]


def name_in(entry: Sequence[str]) -> str:
    """What Disco's programs call the blob in an entry; without a name that of its content."""
    return blob_name(next((url for url in entry if url.startswith(DISCO)), entry[0]))


def blob_name(url: str) -> str:
    """The name in the URL of a blob, without directories and timestamp."""
    return blob_id(url.rpartition("/")[2].partition("$")[0])
