"""Reads the records of results, through any node that responds.

Results are untrusted by default: only plain data and the program's own data classes are unpickled,
so reading never runs code from a result. `trusted=True` unpickles everything.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import nullcontext
from typing import IO, Any, BinaryIO, Protocol, cast, runtime_checkable

from peerdisco.client.cluster import Cluster
from peerdisco.client.indexes import expand_indexes
from peerdisco.client.opening import Reader, read_any
from peerdisco.client.resolve import Peer, connect
from peerdisco.client.storage.entries import without_second_urls
from peerdisco.client.tagging.tagnames import default_token
from peerdisco.client.tagging.walking import expand


@runtime_checkable
class Waitable(Protocol):
    """The part of `Job` that this module needs. Importing `Job` would create an import cycle."""

    def wait(self) -> ResultUrls:
        """Wait until the job has ended, and return the URLs of its results."""


class Replicas(list[str]):
    """The replica URLs of one result, and the cluster that they belong to.

    The object is pickled as a plain list, so connections and tokens never leave this process.
    `output` is set if the job had an `output`. In that case, the result only lists the parts
    written there.
    """

    def __init__(self, urls: Sequence[str], cluster: Cluster, output: str = "") -> None:
        super().__init__(urls)
        self.output = output
        self.cluster = cluster

    def __reduce__(self) -> tuple[type[list[str]], tuple[list[str]]]:
        return list, (list(self),)


class ResultUrls(list[list[str]]):
    """The URLs of a job's results. `result_iterator` accepts the list, a slice or one element."""

    def __init__(self, urls: Iterable[Sequence[str]], cluster: Cluster, output: str = "") -> None:
        super().__init__(Replicas(replicas, cluster, output) for replicas in urls)


def result_iterator(
    urls: str | Iterable[str | Sequence[str]] | Waitable,
    *,
    reader: Reader | None = None,
    notifier: Callable[[list[str]], None] | None = None,
    peer: Peer = None,
    trusted: bool = False,
) -> Iterator[Any]:
    """Stream the records of a job's results, one output after another.

    If the node that serves the results fails, reading continues on another node with the next
    record.

    Args:
        urls: A job, some or all of the URLs that `Job.wait` returned, or any other URLs. A tag is
            expanded to its contents.
        reader: A function `reader(file, size, url)` that yields the records of each output. For a
            stored file, `url` is the file's name. If the function takes a fourth argument, it
            receives None. The default reads the format that jobs write.
        notifier: A function that is called with the replica URLs of each output before the output
            is opened.
        peer: The cluster to read from. This is ignored if `urls` came from a job.
        trusted: Whether to unpickle objects of any class, which allows the nodes to run code in
            this process. By default, only plain data is unpickled, along with the data classes,
            named tuples and enums that this program has imported or defined.

    Example:
        >>> from peerdisco import Job, result_iterator
        >>> job = Job().run(input=["raw://hello"], map=lambda line, params: [(line, len(line))])
        >>> list(result_iterator(job.wait()))
        [('hello', 5)]
    """
    if isinstance(urls, Waitable):
        urls = urls.wait()
    read = reader or _record_reader(trusted=trusted)
    for entry in [urls] if isinstance(urls, str | Replicas) else without_second_urls(urls):
        cluster = entry.cluster if isinstance(entry, Replicas) else connect(peer)
        entries = expand(cluster, [entry], token=default_token(write=False))
        for replicas in expand_indexes(cluster, entries):
            if notifier is not None:
                notifier(replicas)
            yield from read_any(cluster, replicas, read)


def records_or_lines(file: IO[bytes], size: int, url: str) -> Iterator[Any]:
    """Read any blob for display: yield its records, or its lines if it has no records.

    Placeholders stand for objects of classes that this program has not loaded.
    """
    from peerdisco.client.decompression import decompressed
    from peerdisco.dataflow.formats import ReadOptions, identify

    del size
    form, whole = identify(cast("BinaryIO", file))
    options = ReadOptions(name=url, placeholders=True)
    if form.is_chunk:
        yield from form.records(whole, options)
        return
    with decompressed(whole, url) as text:
        form, content = identify(text)
        yield from form.records(content, options)


class ExactLine(bytes):
    """A line of text as raw bytes, as opposed to a record whose type is `bytes`."""

    __slots__ = ()


def exact_records_or_lines(file: IO[bytes], size: int, url: str) -> Iterator[Any]:
    """Yield a blob's records, or its lines as raw bytes. UTF-16 and UTF-32 become UTF-8."""
    from peerdisco.client.decompression import decompressed
    from peerdisco.dataflow.formats import ReadOptions, identify
    from peerdisco.dataflow.texts.decoding import encoding_of, utf8
    from peerdisco.dataflow.texts.streams import peek

    form, whole = identify(cast("BinaryIO", file))
    with nullcontext(whole) if form.is_chunk else decompressed(whole, url) as opened:
        form, content = identify(opened)
        if form.has_records:
            yield from records_or_lines(content, size, url)
            return
        head, text = peek(form.text(content, ReadOptions(name=url)))
        yield from map(ExactLine, text if encoding_of(head) == "utf-8" else utf8(text))


def _record_reader(*, trusted: bool) -> Reader:
    from peerdisco.dataflow.columns import ColumnOrder
    from peerdisco.dataflow.formats import ReadOptions
    from peerdisco.dataflow.records import records_in

    options = ReadOptions(trusted=trusted, order=ColumnOrder())

    def read(file: Any, size: int, url: str) -> Iterator[Any]:
        del size, url
        return records_in(file, options)

    return read
