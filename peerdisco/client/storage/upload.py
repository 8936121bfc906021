"""Uploads pieces of files as blobs, several in parallel; the results keep their order."""

from collections.abc import Callable, Container, Iterable
from concurrent.futures import FIRST_EXCEPTION, ThreadPoolExecutor, wait
from functools import partial
from threading import Event
from typing import BinaryIO, Protocol

from peerdisco.client.cluster import Cluster
from peerdisco.client.storage.batches import plan_uploads, put_batch
from peerdisco.client.waiting import SLICE_S
from peerdisco_common.rest.messages import BlobView

UPLOADS_MAX = 4
HASHED_BYTES = 1 << 20


class Contents(Protocol):
    """The contents of a blob, such as a `Piece` of a file."""

    @property
    def size(self) -> int:
        """The number of bytes."""

    def open(self, stopped: Event | None = None) -> BinaryIO:
        """Open the contents as a file. Reading raises Stopped once `stopped` is set."""


def identify_blob(file: BinaryIO) -> BlobView:
    """Compute the ID and size that a node would give to the contents of a buffered file.

    This repeats the rule of `peerdisco_dht.blobs.identity`, whose import would load all of DDFS.
    """
    from blake3 import blake3  # Programs without local files do not need it.

    hashes = blake3()
    size = 0
    while chunk := file.read(HASHED_BYTES):
        hashes.update(blake3(chunk).digest())
        size += len(chunk)
    hashes.update(size.to_bytes(8, "big"))
    return BlobView(id=f"b3-{hashes.hexdigest()}", size=size)


def find_known(piece: Contents, known: Container[str]) -> BlobView | None:
    """Return the blob of a piece if its URL is `known`, so that it need not be uploaded."""
    if not known:
        return None
    with piece.open() as file:
        blob = identify_blob(file)
    return blob if blob.url in known else None


def upload(
    cluster: Cluster,
    pieces: Iterable[Contents],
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
    listed = list(pieces)
    stored: dict[int, BlobView] = {}

    def put(batch: list[int]) -> None:
        bodies = [partial(listed[number].open, stopped) for number in batch]
        blobs = put_batch(
            cluster, bodies, replicas=replicas, durability=durability, owner=owner, tag=tag
        )
        stored.update(zip(batch, blobs, strict=True))

    batches = plan_uploads({number: piece.size for number, piece in enumerate(listed)})
    if len(batches) == 1:
        put(batches[0])
    else:
        _run_in_threads([partial(put, batch) for batch in batches], stopped)
    return [stored[number] for number in range(len(listed))]


def _run_in_threads(uploads: Iterable[Callable[[], None]], stopped: Event) -> None:
    with ThreadPoolExecutor(UPLOADS_MAX, thread_name_prefix="peerdisco-upload") as pool:
        futures = list(map(pool.submit, uploads))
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
