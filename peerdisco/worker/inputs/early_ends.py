"""Warns when a `StopIteration` in the user's code silently truncates a function's output.

In `return map(f, records)`, Python takes a `StopIteration` that `f` raises for the end of the
records. Some programs stop that way on purpose, so it is a warning. A generator needs no watching:
there Python makes an error of it.
"""

from __future__ import annotations

import itertools
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from pathlib import PurePath
from typing import Any

_NAMES = ("accumulate", "dropwhile", "filterfalse", "groupby", "islice", "starmap", "takewhile")
_PASSING = frozenset({map, filter, zip, enumerate, *(getattr(itertools, name) for name in _NAMES)})
"""Iterators that pass on the `StopIteration` of a function that they, or their sources, call."""

Warn = Callable[[str], None]


def watch_early_end(name: str, warn: Warn, records: Iterable[Any]) -> Iterable[Any]:
    """Wrap the records that a job's function returns, to warn if they are cut short.

    `name` is the name of that function.
    """
    return _watching(name, warn, iter(records)) if type(records) in _PASSING else records


def chain_and_watch(name: str, warn: Warn, returned: Iterator[Iterable[Any]]) -> Iterator[Any]:
    """Chain the records of many calls, and warn if any of them ends early."""
    runs = (
        map(partial(watch_early_end, name, warn), run) if kind in _PASSING else run
        for kind, run in itertools.groupby(returned, type)
    )
    return itertools.chain.from_iterable(itertools.chain.from_iterable(runs))


def _watching(name: str, warn: Warn, records: Iterator[Any]) -> Iterator[Any]:
    try:
        while True:
            yield next(records)
    except StopIteration as end:
        called = end.__traceback__ and end.__traceback__.tb_next
        if called and (code := called.tb_frame.f_code).co_name not in ("__next__", "next"):
            warn(
                f"{name} has ended early, and its other records are left out: {code.co_name} "
                f"raised StopIteration ({PurePath(code.co_filename).name}, line "
                f"{called.tb_lineno}). If a next() there may find nothing, give it a default"
            )
