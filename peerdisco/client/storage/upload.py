"""Uploads pieces of files as blobs, several in parallel; the results keep their order."""

from __future__ import annotations

from collections.abc import Iterable
from concurrent.futures import FIRST_EXCEPTION, ThreadPoolExecutor, wait
from functools import partial
from threading import Event

from peerdisco.client.cluster import Cluster
from peerdisco.client.storage.chunks import Piece
from peerdisco.client.waiting import SLICE_S
from peerdisco_common.rest.messages import BlobView

UPLOADS_MAX = 4


def upload(
    cluster: Cluster,
    pieces: Iterable[Piece],
    *,
    replicas: int | None = None,
    durability: str | None = None,
    owner: str = "",
    tag: str = "",
) -> list[BlobView]:
    """Store each piece as a blob.

    The first failure is raised and aborts the other uploads; no tag refers to what was stored.
    """
    stopped = Event()

    def put(piece: Piece) -> BlobView:
        body = partial(piece.open, stopped)
        return cluster.put_blob(
            body, replicas=replicas, durability=durability, owner=owner, tag=tag
        )

    listed = list(pieces)
    if len(listed) <= 1:
        return [put(piece) for piece in listed]
    with ThreadPoolExecutor(UPLOADS_MAX, thread_name_prefix="peerdisco-upload") as pool:
        futures = [pool.submit(put, piece) for piece in listed]
        try:
            pending = set(futures)
            while pending:
                done, pending = wait(pending, SLICE_S, FIRST_EXCEPTION)
                for future in done:
                    future.result()
        except BaseException:
            stopped.set()
            pool.shutdown(cancel_futures=True)
            raise
        return [future.result() for future in futures]
