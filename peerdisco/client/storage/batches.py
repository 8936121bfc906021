"""Transfers small blobs in batches, because a request costs more than storing a small blob."""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import islice
from typing import Any, BinaryIO

from peerdisco.client.cluster import Cluster
from peerdisco.client.errors import Refused, Unavailable
from peerdisco_common.rest.messages import (
    BATCH_PATH,
    LISTED_BLOBS_MAX,
    SMALL_BLOB_BYTES_MAX,
    BlobView,
    FoundBlobs,
)
from peerdisco_common.urls import BLOB, blob_id, is_blob_id

BLOBS_MIN = 8
"""Fewer blobs are transferred one by one, in parallel."""
UPLOAD_BYTES_MAX = 1 << 20
"""The limit on the contents of one upload, all of which are sent again after a failure."""


def plan_uploads[T](sizes: Mapping[T, int]) -> list[list[T]]:
    """Divide blobs among requests. A large blob has its own request."""
    batches: list[list[T]] = [[]]
    batch_bytes = 0
    for key, size in sizes.items():
        if size <= SMALL_BLOB_BYTES_MAX:
            if len(batches[-1]) == LISTED_BLOBS_MAX or batch_bytes + size > UPLOAD_BYTES_MAX:
                batches.append([])
                batch_bytes = 0
            batches[-1].append(key)
            batch_bytes += size
    batches = [batch for batch in batches if len(batch) >= BLOBS_MIN]
    batched = {key for batch in batches for key in batch}
    return batches + [[key] for key in sizes if key not in batched]


def put_batch(
    cluster: Cluster, bodies: Sequence[Callable[[], BinaryIO]], **options: Any
) -> list[BlobView]:
    """Upload the blobs of one request from `plan_uploads`, with the options of `put_blob`."""
    if len(bodies) < BLOBS_MIN:
        return [cluster.put_blob(body, **options) for body in bodies]
    contents = []
    for body in bodies:
        with body() as file:
            contents.append(file.read())
    return cluster.put_blobs(contents, **options)


def read_ahead[T](
    cluster: Cluster, items: Iterable[T], url_of: Callable[[T], str]
) -> Iterator[tuple[T, bytes | None]]:
    """Yield each item with the contents of its URL, if that is a small blob, or else with None.

    The caller opens any other URL itself, which also reports why a blob could not be read.
    """
    for batch in _take_batches(iter(items)):
        ids = [blob_id(url) if url.startswith(BLOB) else "" for url in map(url_of, batch)]
        contents = _download(cluster, list(filter(is_blob_id, ids)))
        yield from zip(batch, map(contents.get, ids), strict=True)


def _take_batches[T](items: Iterator[T]) -> Iterator[list[T]]:
    """Yield the items in lists. If the iterator fails, its earlier items are yielded first."""
    while True:
        batch: list[T] = []
        try:
            batch.extend(islice(items, LISTED_BLOBS_MAX))
        except Exception:
            yield batch
            raise
        if not batch:
            return
        yield batch


def _download(cluster: Cluster, ids: Sequence[str]) -> dict[str, bytes]:
    if len(ids) >= BLOBS_MIN:
        with suppress(Refused, Unavailable):  # The caller then reads each blob by itself.
            query = {"ids": ",".join(dict.fromkeys(ids))}
            return cluster.session.call("GET", BATCH_PATH, FoundBlobs, query=query).contents
    return {}
