"""How tasks will call a job's readers, streams and reduce, and which nodes call them that way.

Nodes of earlier releases go by the number of arguments alone, and know no partition columns. They
would lose records or columns without an error, so such a job must not run on them.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from itertools import chain
from typing import Any

from peerdisco.client.warnings import warn
from peerdisco.functions.params import Params
from peerdisco.program.bytecode import compares_with_none
from peerdisco.spec.job_options import is_total
from peerdisco.spec.table_folders import PARQUET, is_marker, partition_values
from peerdisco.spec.wire_versions import Feature
from peerdisco.util import argument_count, fourth_option, optional_params, takes_out
from peerdisco_common.urls import is_foreign

_NEW_OPTIONS = {"csv_reader": "quoting", "parquet_reader": "text_partitions"}
_PARAMS_PLACES = {"map": 1, "map_init": 1, "reduce_init": 1, "partition": 2, "combiner": 4}


def bind_options(functions: dict[str, Any], params: Any) -> None:
    """In a job without params, let the fourth arguments that look like options keep their defaults.

    A task could not decide that: its functions may fill the empty `Params` that it starts with.
    """
    has_params = params is not None and (not isinstance(params, Params) or bool(params))

    def bound(stream: Callable[..., Any]) -> Callable[..., Any]:
        try:
            option = fourth_option(stream)
        except TypeError:  # the task reports it
            return stream
        if option is None or option.kind is option.POSITIONAL_ONLY:
            return stream
        if not has_params:
            return partial(stream, **{option.name: option.default})
        if not isinstance(params, str | bytes | int | float):
            warn(
                f"`{option}`, the fourth argument of a reader or a stream, gets the job's params: "
                "name it params, or put `*` before it to keep its default"
            )
        return stream

    for holder, name in _places(functions):
        given = holder[name]
        holder[name] = bound(given) if callable(given) else tuple(map(bound, given))


def warn_of_none_params(functions: Mapping[str, Any]) -> None:
    """Warn if a function compares `params` with None, which only release 0.1.0 passed."""
    for name, function in functions.items():
        if _expects_none(name, function):
            warn(
                f"{name} compares params with None, but since 0.2.0 the functions of a job without "
                "params get an empty Params(): write `if not params`"
            )


def _expects_none(name: str, function: Any) -> bool:
    try:
        argument = _params_argument(name, function)
    except (TypeError, ValueError):  # no function, or one without a signature
        return False
    while isinstance(function, partial):
        function = function.func
    called = function if inspect.isroutine(function) else type(function).__call__
    code = getattr(inspect.unwrap(called), "__code__", None)
    return argument is not None and code is not None and compares_with_none(code, argument)


def _params_argument(name: str, function: Callable[..., Any]) -> str | None:
    """Return the name of the argument in which a function takes the job's params, if any."""
    parameters = inspect.signature(function).parameters.values()
    names = [one.name for one in parameters if one.kind <= one.POSITIONAL_OR_KEYWORD]
    if "params" in names:
        return "params"
    if name.endswith("_reader"):
        place = 3 if optional_params(function, None) else None
    elif name == "reduce":
        place = 2 if takes_out(function) else 1
    else:
        place = _PARAMS_PLACES.get(name)
    return names[place] if place is not None and place < len(names) else None


def wire_of_calls(functions: Mapping[str, Any]) -> int:
    """The lowest wire version whose nodes call these functions as this release does."""
    if is_total(functions.get("sort")):
        return Feature.FUNCTION_OPTIONS.since
    with suppress(TypeError):  # a reduce without a signature fails on any node
        reduce = functions.get("reduce")
        if reduce is not None and takes_out(reduce) != (argument_count(reduce) > 2):
            return Feature.FUNCTION_OPTIONS.since
    for stream in _streams(functions):
        if _NEW_OPTIONS.get(_name(stream)) in getattr(stream, "keywords", ()):
            return Feature.FUNCTION_OPTIONS.since
        with suppress(TypeError):
            if bool(optional_params(stream, Params())) != (argument_count(stream) == 4):
                return Feature.FUNCTION_OPTIONS.since
    return 1


def reads_partitions(
    functions: Mapping[str, Any], inputs: Sequence[str], stored: Iterable[str] = ()
) -> bool:
    """Whether a job may read the folder of a Parquet table, with its columns and markers.

    `stored` are the names of the files in its tags.
    """
    streams = list(_streams(functions))
    if "parquet_reader" not in map(_name, streams):  # but the user's own reader may call it
        return bool(streams) and any(partition_values(n) for n in inputs if n.endswith(PARQUET))
    is_in_folder = (partition_values(name) or is_marker(name) for name in chain(inputs, stored))
    return any(map(_may_be_folder, inputs)) or any(is_in_folder)


def reads_row_groups(functions: Mapping[str, Any], stage: str) -> bool:
    """Whether a Parquet reader alone reads the inputs of a stage, and has no `split` yet."""
    own = functions.get("stages", {}).get(stage, {})
    streams = own.get("input_stream") or (
        *functions.get(f"{stage}_input_stream", ()),
        functions.get(f"{stage}_reader", own.get("reader")),
    )
    if any("split" in getattr(one, "keywords", ()) for one in streams):
        return False
    names = [_name(one) for one in streams if one is not None]
    readers = [name for name in names if name != "task_input_stream"]
    return readers in (["parquet_reader"], ["delta_file_reader"])


def _may_be_folder(url: str) -> bool:
    """Whether only the nodes will know which files a URL stands for."""
    return is_foreign(url) and ("*" in url or not url.endswith(PARQUET))


def _name(stream: Any) -> str:
    return getattr(getattr(stream, "func", stream), "__name__", "")


def _places(functions: Mapping[str, Any]) -> Iterator[tuple[Any, str]]:
    """Yield the dictionary and the key that hold each reader and each chain of streams."""
    for holder in (functions, *functions.get("stages", {}).values()):
        for name, given in holder.items():
            if name.endswith(("_reader", "put_stream")) and given is not None:
                yield holder, name


def _streams(functions: Mapping[str, Any]) -> Iterator[Any]:
    for holder, name in _places(functions):
        yield from [holder[name]] if callable(holder[name]) else holder[name]
