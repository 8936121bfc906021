"""Fails a task if a `StopIteration` in the user's code would truncate a function's output.

In `return map(f, records)`, Python takes a `StopIteration` that `f` raises for the end of the
records. A generator needs no watching, because there Python makes an error of it.
"""

import itertools
from collections.abc import Iterable, Iterator
from functools import partial
from pathlib import PurePath
from typing import Any

from peerdisco.worker.loading import BadFunctions

_NAMES = ("accumulate", "dropwhile", "filterfalse", "groupby", "islice", "starmap", "takewhile")
_PASSING = frozenset({map, filter, zip, enumerate, *(getattr(itertools, name) for name in _NAMES)})
"""Iterators that pass on the `StopIteration` of a function that they, or their sources, call."""


def watch_early_end(name: str, records: Iterable[Any]) -> Iterable[Any]:
    """Wrap the records that a job's function returns, to raise BadFunctions if they are cut short.

    `name` is the name of that function.
    """
    return _watching(name, iter(records)) if type(records) in _PASSING else records


def chain_and_watch(name: str, returned: Iterator[Iterable[Any]]) -> Iterator[Any]:
    """Chain the records of many calls, and raise BadFunctions if any of them ends early."""
    runs = (
        map(partial(watch_early_end, name), run) if kind in _PASSING else run
        for kind, run in itertools.groupby(returned, type)
    )
    return itertools.chain.from_iterable(itertools.chain.from_iterable(runs))


def _watching(name: str, records: Iterator[Any]) -> Iterator[Any]:
    try:
        while True:
            yield next(records)
    except StopIteration as end:
        called = end.__traceback__ and end.__traceback__.tb_next
        if called and (code := called.tb_frame.f_code).co_name not in ("__next__", "next"):
            raise BadFunctions(
                f"{code.co_name} raised StopIteration ({PurePath(code.co_filename).name}, line "
                f"{called.tb_lineno}), which would silently end the records of {name}. If a next() "
                "there may find nothing, give it a default. To stop on purpose, use "
                "itertools.takewhile"
            ) from end
