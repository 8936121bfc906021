"""Opens URLs in the client, with failover between the replicas of an entry.

Results and the sources of uploads are both read through this module. Tags and indexes are expanded
by the caller; see `tagging/walking.py` and `indexes.py`.
"""

import io
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, closing, contextmanager, nullcontext
from pathlib import Path
from typing import IO, Any
from urllib.parse import unquote, urlsplit

from peerdisco.client.cluster import Cluster
from peerdisco.client.errors import BadInput, NotFound, PeerdiscoError
from peerdisco.client.indexes import over_http
from peerdisco_common import urls
from peerdisco_common.local_paths import from_url_path
from peerdisco_common.rest.disco_urls import blob_of
from peerdisco_common.rest.file_names import file_name, readable

OPEN_TIMEOUT_S = 30.0

type Reader = Callable[..., Iterable[Any]]
"""A function that receives a binary file, its size and its URL, and yields the file's records."""


def open_url(cluster: Cluster, url: str) -> tuple[IO[bytes], int]:
    """Open a URL as a binary file; also return its size, or 0 if that is unknown."""
    url = blob_of(url) or url
    if url.startswith(urls.DISCO):
        url = over_http(cluster, url)
    if url.startswith(urls.BLOB):
        blob = cluster.open_blob(urls.blob_id(url))
        return blob, len(blob)
    if url.startswith(urls.JOB):
        output = cluster.open_output(url)
        return output, len(output)
    if url.startswith(urls.RAW):
        data = urls.raw_text(url).encode()
        return io.BytesIO(data), len(data)
    if url.startswith(urls.FILE):
        path = Path(from_url_path(unquote(urlsplit(url).path)))
        return path.open("rb"), path.stat().st_size
    if url.startswith(urls.WEB):
        from peerdisco.client.transport.web import download  # slow to import, and rarely needed

        return download(url, OPEN_TIMEOUT_S)
    raise BadInput(
        f"cannot read {url}: results must have blob:, job://, tag://, file://, raw:// or "
        "http(s):// URLs"
    )


def read_blob(cluster: Cluster, blob: str) -> bytes:
    """Return the whole contents of a blob, given its ID or its `blob:` URL."""
    with cluster.open_blob(urls.blob_id(blob)) as file:
        return file.read()


def open_any(cluster: Cluster, replicas: Sequence[str], contents: bytes | None = None) -> IO[bytes]:
    """Open the first replica that can be opened, as a binary file.

    Pass the entry's `contents` if `read_ahead` has already downloaded them.
    """
    if contents is not None:
        return io.BytesIO(contents)
    (file,) = _with_failover(replicas, lambda url: nullcontext([open_url(cluster, url)[0]]))
    return file


def read_any(cluster: Cluster, replicas: Sequence[str], reader: Reader) -> Iterator[Any]:
    """Yield the records of an entry.

    If a replica fails, continue at the same record in the next.
    """
    from peerdisco.util import call_reader  # It loads the record formats.

    name = str(file_name(replicas) or "")

    @contextmanager
    def records(url: str) -> Iterator[Iterable[Any]]:
        file, size = open_url(cluster, url)
        with closing(file):
            yield call_reader(reader, file, size, name or url, None)

    return _with_failover(replicas, records, name)


def _with_failover[T](
    replicas: Sequence[str],
    items_of: Callable[[str], AbstractContextManager[Iterable[T]]],
    name: str = "",
) -> Iterator[T]:
    """Read items from the first replica that works, switching to the next one after a failure.

    No item is yielded twice. `name` is used in error messages.
    """
    yielded = 0
    failures: list[str] = []
    replicas = readable(replicas)
    for url in replicas:
        try:
            with items_of(url) as items:
                for number, item in enumerate(items):
                    if number >= yielded:
                        yield item
                        yielded += 1
            return
        except (OSError, NotFound, ValueError) as error:
            from peerdisco.dataflow.errors import UnsafeRecord

            # All replicas hold the same records, so no other one is safer.
            if isinstance(error, UnsafeRecord) or (url == replicas[-1] and not failures):
                raise _explain(name or url, error) from error
            failures.append(f"{url}: {error}")
    raise PeerdiscoError("cannot read any replica: " + "; ".join(failures))


def _explain(name: str, error: Exception) -> Exception:
    if isinstance(error, PeerdiscoError):
        return error
    message = str(error)
    return PeerdiscoError(message if message.startswith(name) else f"cannot read {name}: {message}")
