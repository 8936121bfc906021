"""Small helpers for map and reduce functions, with the names that Disco gave them.

They run inside workers for every record, so they are thin wrappers around `itertools`. They do not
depend on jobs or nodes.
"""

import inspect
from collections.abc import Callable, Hashable, Iterable, Iterator, Sized
from itertools import chain, groupby
from operator import itemgetter
from typing import IO, Any, TypeVar

from peerdisco.dataflow.earlier_keys import EarlierKeys
from peerdisco.program.hints import signature
from peerdisco_common.grouping import group_by

_first, _second = itemgetter(0), itemgetter(1)
_NO_KEY = object()

K = TypeVar("K", bound=Hashable)
T = TypeVar("T")
V = TypeVar("V")


def kvgroup(pairs: Iterable[tuple[K, V]]) -> Iterator[tuple[K, Iterator[V]]]:
    """Group pairs by their keys, and yield `(key, values)` for each group.

    If `pairs` is the input of a reduce function, it is first sorted by key, as with `sort=True`.
    Any other iterable must already have equal keys next to each other.
    As with `itertools.groupby`, consume each group's values before you advance to the next group.

    Raises:
        ValueError: A key returns after other keys, so the pairs need to be sorted.

    Example:
        >>> from peerdisco.util import kvgroup
        >>> [(key, sum(values)) for key, values in kvgroup([("a", 1), ("a", 2), ("b", 5)])]
        [('a', 3), ('b', 5)]
    """
    if hasattr(type(pairs), "sorted_by_key"):
        for key, group in groupby(pairs.sorted_by_key(), _first):  # type: ignore[attr-defined]
            yield key, map(_second, group)
        return
    earlier = EarlierKeys(is_in_memory=isinstance(pairs, Sized))
    keep = earlier.kept.append
    greatest: Any = _NO_KEY
    room = 0
    for key, group in groupby(pairs, _first):
        try:  # A key that is greater than all earlier keys is new, so sorted input needs no lookup.
            is_new = greatest is _NO_KEY or greatest < key
            if is_new:
                greatest = key
        except Exception:  # keys need not have an order
            is_new = False
        if not is_new:
            earlier.check(key)
        if (room := room or earlier.make_room(key)) > 0:
            keep(key)
            room -= 1
        yield key, map(_second, group)


def kvify(entries: Iterable[Any]) -> Iterator[tuple[Any, Any]]:
    """Yield each entry as a pair. An entry that is not a pair becomes `(entry, None)`."""
    return (entry if iskv(entry) else (entry, None) for entry in entries)


def iskv(value: object) -> bool:
    """Return True if the value is a key-value pair, which is a tuple of two elements."""
    return isinstance(value, tuple) and len(value) == 2


def key(pair: tuple[K, Any]) -> K:
    """Return the key of a key-value pair."""
    return pair[0]


def isiterable(value: object) -> bool:
    """Return True if the value is iterable and is neither a string nor bytes."""
    return hasattr(value, "__iter__") and not isinstance(value, str | bytes)


def iterify(value: Any) -> Iterable[Any]:
    """Convert a value to an iterable.

    A collection is returned unchanged, and None becomes an empty tuple. Any other value, including
    a string, becomes a one-element tuple.
    """
    if value is None:
        return ()
    return value if isiterable(value) else (value,)


def listify(value: Any) -> list[Any]:
    """Convert a value to a list. None becomes `[]`, and a string or scalar becomes `[value]`."""
    return list(iterify(value))


def chainify(iterables: Iterable[Iterable[T]]) -> list[T]:
    """Concatenate the iterables into one list."""
    return list(chain.from_iterable(iterables))


def flatten(values: Iterable[Any]) -> Iterator[Any]:
    """Yield the elements of nested collections at any depth, without splitting strings or bytes.

    Example:
        >>> from peerdisco.util import flatten
        >>> list(flatten([1, [2, ("abc", [3])]]))
        [1, 2, 'abc', 3]
    """
    for value in values:
        if isiterable(value):
            yield from flatten(value)
        else:
            yield value


def partition(iterable: Iterable[T], group: Callable[[T], K]) -> dict[K, list[T]]:
    """Group the elements by the result of `group(element)`, and return a dictionary of lists.

    Example:
        >>> from peerdisco.util import partition
        >>> partition(["a", "bc", "d"], len)
        {1: ['a', 'd'], 2: ['bc']}
    """
    return group_by(iterable, group)


def ilen(iterable: Iterable[Any]) -> int:
    """Consume an iterable and return the number of elements."""
    return sum(1 for _ in iterable)


def argument_count(function: Callable[..., Any]) -> int:
    """Return the number of positional parameters, excluding `*args` and bound parameters.

    Raises:
        TypeError: The function is a C function without a signature, or a `partial` with invalid
            arguments.
    """
    return len(_positional(function))


argcount = argument_count


def _positional(function: Callable[..., Any]) -> list[inspect.Parameter]:
    try:
        parameters = signature(function).parameters.values()
    except ValueError as error:
        raise TypeError(f"cannot call {function!r}: {error}") from error
    positional = (inspect.Parameter.POSITIONAL_ONLY, inspect.Parameter.POSITIONAL_OR_KEYWORD)
    return [parameter for parameter in parameters if parameter.kind in positional]


def takes_out(reduce: Callable[..., Any]) -> bool:
    """Return True if a reduce function has the signature `(iter, out, params)`.

    Return False for `(iter, params)`, even if optional parameters follow.
    """
    parameters = _positional(reduce)
    if len(parameters) < 3:
        return False
    _, second, third, *_ = parameters
    if third.default is third.empty or third.name == "params" or second.name == "out":
        return True
    return second.name != "params" and not inspect.isgeneratorfunction(inspect.unwrap(reduce))


def call_reader(
    reader: Callable[..., Iterable[T]], file: IO[bytes], size: int, url: str, params: Any
) -> Iterable[T]:
    """Call a `map_reader` and return its entries. Pass `params` only if the reader accepts it."""
    return reader(file, size, url, *optional_params(reader, params))


def optional_params(stream: Callable[..., Any], params: Any) -> tuple[Any, ...]:
    """Return `(params,)` if a reader or stream takes `params` as its fourth argument, else `()`."""
    parameters = _positional(stream)
    if len(parameters) < 4 or (params is None and fourth_option(stream)):
        return ()
    fourth = parameters[3]
    is_params = len(parameters) == 4 or fourth.default is fourth.empty or fourth.name == "params"
    return (params,) if is_params else ()


def fourth_option(stream: Callable[..., Any]) -> inspect.Parameter | None:
    """Return a stream function's fourth parameter if that looks like an option, or else None.

    The function must have exactly four positional parameters.

    An option is not named `params`, and its default value is a string, bytes or a number.
    """
    parameters = _positional(stream)
    if len(parameters) != 4 or parameters[3].name == "params":
        return None
    return parameters[3] if isinstance(parameters[3].default, str | bytes | int | float) else None
