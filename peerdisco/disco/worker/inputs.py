"""Disco's input classes, with which a program can read inputs by URL outside a job."""

import heapq
from collections.abc import Callable, Iterable, Iterator
from itertools import chain, islice, zip_longest
from typing import Any

from peerdisco.disco.error import DataError
from peerdisco.disco.opening import open_input
from peerdisco.disco.util import iterify
from peerdisco.disco.worker.task_io import chain_reader

MISSING = object()


def ReplicaIter(input: Any) -> Iterator[str]:  # noqa: A002, N802 - Disco's names
    """Iterate over the replicas of an input, given as one URL or a list of URLs."""
    return iter(iterify(input))


def InputIter(  # noqa: N802 - Disco's name
    input: Any,  # noqa: A002 - Disco's name
    task: Any = None,
    open: Callable[[str], Iterable[Any]] | None = None,  # noqa: A002 - Disco's name
    start: int = 0,
) -> Iterator[Any]:
    """Yield an input's entries from index `start`, switching replicas if one fails."""
    del task
    failure = None
    for url in ReplicaIter(input):
        try:
            for entry in islice((open or _records)(url), start, None):
                start += 1
                yield entry
        except (DataError, OSError, ValueError) as error:
            failure = error
        else:
            return
    raise DataError(f"no replica can be read: {failure}", str(input)) from failure


class Input:
    """The entries of one input. If a replica fails, reading continues with the next.

    Args:
        input: A URL, or the URLs of the input's replicas.
        task: Ignored.
        open: Returns the entries at a URL; see `opener` of the classic worker.
    """

    def __init__(self, input: Any, task: Any = None, **more: Any) -> None:  # noqa: A002
        self.input = input
        self.task = task
        self._more = more

    def __iter__(self) -> Iterator[Any]:
        return InputIter(self.input, self.task, **self._more)


def SerialInput(inputs: Iterable[Any], **more: Any) -> Iterator[Any]:  # noqa: N802 - Disco's name
    """Iterate over the entries of several inputs, one input after another."""
    return chain.from_iterable(Input(source, **more) for source in inputs)


def ParallelInput(inputs: Iterable[Any], **more: Any) -> Iterator[Any]:  # noqa: N802
    """Iterate over the entries of several inputs in round-robin order."""
    turns = zip_longest(*(Input(source, **more) for source in inputs), fillvalue=MISSING)
    return (entry for turn in turns for entry in turn if entry is not MISSING)


def MergedInput(inputs: Iterable[Any], **more: Any) -> Iterator[Any]:  # noqa: N802 - Disco's name
    """Merge the entries of several sorted inputs into one sorted sequence."""
    return heapq.merge(*(Input(source, **more) for source in inputs))


def _records(url: str) -> Iterator[Any]:
    return chain_reader(open_input(url), None, url)  # type: ignore[arg-type]  # any binary file
