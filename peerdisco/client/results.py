"""Reading the records of results, through whatever node answers.

Results are read without trust: only what holds data is rebuilt, data classes that the program has
included, so that reading never runs code that came with it. `trusted=True` rebuilds everything.
"""

from __future__ import annotations

import io
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import closing
from http.client import HTTPException, HTTPResponse
from pathlib import Path
from typing import IO, TYPE_CHECKING, Any, BinaryIO, cast
from urllib.parse import unquote, urlsplit

from peerdisco.client.cluster import Cluster
from peerdisco.client.errors import BadInput, NotFound, PeerdiscoError
from peerdisco.client.indexes import over_http, unfolded
from peerdisco.client.names import BLOB_SCHEME, JOB_SCHEME
from peerdisco.client.resolve import Peer, connect
from peerdisco.client.tagging.tagnames import default_token
from peerdisco.client.tagging.walking import expand
from peerdisco.util import call_reader
from peerdisco_webui.rest.disco_urls import blob_of
from peerdisco_webui.rest.file_names import file_name, readable

if TYPE_CHECKING:
    from _typeshed import WriteableBuffer

    from peerdisco.client.job import Job

BUFFER_BYTES = 256 * 1024
OPEN_TIMEOUT_S = 30.0
RAW_SCHEME = "raw://"
"""Of URLs that are their own content."""

Reader = Callable[..., Iterable[Any]]
"""Like a map_reader: gets a binary file, its size and its URL, and yields records."""


class Replicas(list[str]):
    """The URLs of one result, which know the cluster that they belong to.

    Pickled it is a plain list: connections and tokens stay here.
    """

    def __init__(self, urls: Sequence[str], cluster: Cluster) -> None:
        super().__init__(urls)
        self.cluster = cluster

    def __reduce__(self) -> tuple[type[list[str]], tuple[list[str]]]:
        return list, (list(self),)


class ResultUrls(list[list[str]]):
    """The URLs of all results; `result_iterator` takes them together, in slices and one by one."""

    def __init__(self, urls: Iterable[Sequence[str]], cluster: Cluster) -> None:
        super().__init__(Replicas(replicas, cluster) for replicas in urls)


def result_iterator(
    urls: str | Iterable[str | Sequence[str]] | Job,
    *,
    reader: Reader | None = None,
    notifier: Callable[[list[str]], None] | None = None,
    peer: Peer = None,
    trusted: bool = False,
) -> Iterator[Any]:
    """Stream the records of results, one output after the other.

    If the node that it reads from dies, it continues at another one with the next record.

    Args:
        urls: What `Job.wait` returned, or a part of it, or a finished job, or any URLs; tags are
            expanded.
        reader: Gets each output as (binary file, size, URL) and yields its records; the default
            reads what jobs write. What was a file comes with its name for a URL. One that takes a
            fourth argument, as a map_reader, gets None.
        notifier: Called with the replicas of each output before it is opened.
        peer: The cluster to ask, when `urls` does not know.
        trusted: Rebuild objects of any class, which lets the nodes run code here. Without, values
            that only hold data are rebuilt, and objects of the data classes, named tuples and
            enums that this program has imported or defined.
    """
    from peerdisco.client.job import Job

    if isinstance(urls, Job):
        urls = urls.wait()
    read = reader or _record_reader(trusted=trusted)
    for entry in [urls] if isinstance(urls, str | Replicas) else urls:
        cluster = entry.cluster if isinstance(entry, Replicas) else connect(peer)
        entries = expand(cluster, [entry], token=default_token(write=False))
        for replicas in unfolded(cluster, entries):
            if notifier is not None:
                notifier(replicas)
            yield from _read_any(cluster, replicas, read)


def records_or_lines(file: IO[bytes], size: int, url: str) -> Iterator[Any]:
    """A reader of whatever is in DDFS, to be shown: records, or the lines in any other file.

    Portraits stand for objects of classes that this program has not loaded.
    """
    from peerdisco.client.decompression import decompressed
    from peerdisco.dataflow import read_records
    from peerdisco.dataflow.texts.decoding import lines
    from peerdisco.dataflow.texts.lines import is_lines
    from peerdisco.dataflow.texts.streams import rewound
    from peerdisco.dataflow.texts.texts import HEAD_BYTES, is_records

    del size
    head = file.read(HEAD_BYTES)
    whole = rewound(head, cast("BinaryIO", file))
    if is_lines(head) or is_records(head):
        yield from read_records(whole, portray=True)
        return
    with decompressed(whole, url) as text:
        yield from lines(text)


def open_url(cluster: Cluster, url: str) -> tuple[IO[bytes], int]:
    """A binary file over what a URL names, and its size (0 when it is not known)."""
    url = blob_of(url) or url
    if url.startswith("disco://"):
        url = over_http(cluster, url)
    if url.startswith(BLOB_SCHEME):
        blob = cluster.open_blob(url.removeprefix(BLOB_SCHEME))
        return blob, len(blob)
    if url.startswith(JOB_SCHEME):
        output = cluster.open_output(url)
        return output, len(output)
    if url.startswith(RAW_SCHEME):
        data = unquote(url.removeprefix(RAW_SCHEME)).encode()
        return io.BytesIO(data), len(data)
    if url.startswith("file://"):
        path = unquote(urlsplit(url).path)
        return Path(path).open("rb"), Path(path).stat().st_size
    if url.startswith(("http://", "https://")):
        from peerdisco.client.web import open_web

        answer = open_web(url, OPEN_TIMEOUT_S)
        size = int(answer.headers.get("Content-Length") or 0)
        return io.BufferedReader(_Download(answer, url), BUFFER_BYTES), size
    raise BadInput(
        f"cannot read {url}: results must have blob:, job://, tag://, file://, raw:// or "
        "http(s):// URLs"
    )


def open_any(cluster: Cluster, replicas: Sequence[str]) -> IO[bytes]:
    """A binary file over the first replica that can be opened."""
    failures: list[str] = []
    replicas = readable(replicas)
    for url in replicas:
        try:
            return open_url(cluster, url)[0]
        except (OSError, NotFound, ValueError) as error:
            if url == replicas[-1] and not failures:
                raise _explain(url, error) from error
            failures.append(f"{url}: {error}")
    raise PeerdiscoError("cannot read any replica: " + "; ".join(failures))


class _Download(io.RawIOBase):
    """The body of an answer, which `http.client` itself lets end early without a word."""

    def __init__(self, answer: HTTPResponse, url: str) -> None:
        self._answer = answer
        self._url = url

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: WriteableBuffer, /) -> int:
        try:
            count = self._answer.readinto(buffer)
        except HTTPException as error:
            raise ConnectionResetError(
                f"the transfer of {self._url} was interrupted: {error}"
            ) from error
        if not count and self._answer.length:
            raise ConnectionResetError(
                f"the transfer of {self._url} ended {self._answer.length} bytes early"
            )
        return count

    def close(self) -> None:
        self._answer.close()
        super().close()


def _read_any(cluster: Cluster, replicas: Sequence[str], read: Reader) -> Iterator[Any]:
    """The records of the first replica that works, going on at the next where one fails."""
    from peerdisco.dataflow.errors import UnsafeRecord

    yielded = 0
    failures: list[str] = []
    name = str(file_name(replicas) or "")
    replicas = readable(replicas)
    for url in replicas:
        try:
            file, size = open_url(cluster, url)
            with closing(file):
                for number, record in enumerate(call_reader(read, file, size, name or url, None)):
                    if number >= yielded:
                        yield record
                        yielded += 1
            return
        except (OSError, NotFound, ValueError) as error:
            # All replicas hold the same records.
            if isinstance(error, UnsafeRecord) or (url == replicas[-1] and not failures):
                raise _explain(name or url, error) from error
            failures.append(f"{url}: {error}")
    raise PeerdiscoError("cannot read any replica of a result: " + "; ".join(failures))


def _explain(name: str, error: Exception) -> Exception:
    if isinstance(error, PeerdiscoError):
        return error
    words = str(error)
    return PeerdiscoError(words if words.startswith(name) else f"cannot read {name}: {words}")


def _record_reader(*, trusted: bool) -> Reader:
    from peerdisco.dataflow import read_records

    def read(file: Any, size: int, url: str) -> Iterator[Any]:
        del size, url
        return read_records(file, trusted=trusted)

    return read
