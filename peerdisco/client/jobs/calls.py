"""Inspects the signatures of a job's readers, streams and reduce function before submission.

Nodes of earlier releases decide how to call a function only by counting its arguments, and do not
support partition columns. They would silently lose records or columns, so this module also finds
the wire version that such a job requires.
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
from peerdisco.spec.wire_versions import Feature
from peerdisco.spec.writing.table_folders import PARQUET, is_marker, partition_values
from peerdisco.util import argument_count, fourth_option, optional_params, takes_out
from peerdisco_common.urls import is_foreign

_NEW_OPTIONS = {"csv_reader": "quoting", "parquet_reader": "text_partitions"}
_PARAMS_POSITIONS = {"map": 1, "map_init": 1, "reduce_init": 1, "partition": 2, "combiner": 4}


def bind_options(functions: dict[str, Any], params: Any) -> None:
    """Keep readers and streams from receiving empty params in place of a default value.

    If the job has no params, each function's fourth argument is bound to its default.

    This applies to fourth arguments that look like options, and modifies `functions` in place. A
    task could not make this decision, because its functions may fill the empty `Params` object.
    """
    has_params = params is not None and (not isinstance(params, Params) or bool(params))

    def bind(stream: Callable[..., Any]) -> Callable[..., Any]:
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
                f"`{option}`, the fourth argument of a reader or a stream, gets the job's params. "
                "Name it params, or put `*` before it to keep its default value"
            )
        return stream

    for holder, name in _iter_stream_entries(functions):
        streams = holder[name]
        holder[name] = bind(streams) if callable(streams) else tuple(map(bind, streams))


def warn_of_none_params(functions: Mapping[str, Any]) -> None:
    """Warn if a function compares `params` with None.

    Only release 0.1.0 passed None. A job without params now receives an empty `Params` object.
    """
    for name, function in functions.items():
        if callable(function) and _expects_none(name, function):
            warn(
                f"{name} compares params with None, but the functions of a job without "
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
    names = [
        parameter.name
        for parameter in parameters
        if parameter.kind <= parameter.POSITIONAL_OR_KEYWORD
    ]
    if "params" in names:
        return "params"
    if name.endswith("_reader"):
        position = 3 if optional_params(function, None) else None
    elif name == "reduce":
        position = 2 if takes_out(function) else 1
    else:
        position = _PARAMS_POSITIONS.get(name)
    return names[position] if position is not None and position < len(names) else None


def required_wire_version(functions: Mapping[str, Any]) -> int:
    """Return the oldest protocol (wire) version that calls these functions correctly.

    Nodes with an older version would call them differently than this release does.
    """
    if is_total(functions.get("sort")):
        return Feature.FUNCTION_OPTIONS.since
    with suppress(TypeError):  # a reduce without a signature fails on any node
        reduce = functions.get("reduce")
        if reduce is not None and takes_out(reduce) != (argument_count(reduce) > 2):
            return Feature.FUNCTION_OPTIONS.since
    for stream in _iter_streams(functions):
        if _NEW_OPTIONS.get(_function_name(stream)) in getattr(stream, "keywords", ()):
            return Feature.FUNCTION_OPTIONS.since
        with suppress(TypeError):
            if bool(optional_params(stream, Params())) != (argument_count(stream) == 4):
                return Feature.FUNCTION_OPTIONS.since
    return 1


def reads_partitions(
    functions: Mapping[str, Any], inputs: Sequence[str], stored: Iterable[str] = ()
) -> bool:
    """Return True if a job's inputs may include a partitioned Parquet table.

    The folder of such a table encodes partition columns in its paths, and contains marker files.

    `stored` contains the names of the files in the job's input tags.
    """
    streams = list(_iter_streams(functions))
    if "parquet_reader" not in map(
        _function_name, streams
    ):  # but the user's own reader may call it
        return bool(streams) and any(
            partition_values(url) for url in inputs if url.endswith(PARQUET)
        )
    is_in_folder = (partition_values(name) or is_marker(name) for name in chain(inputs, stored))
    return any(map(_may_be_folder, inputs)) or any(is_in_folder)


def reads_row_groups(functions: Mapping[str, Any], stage: str) -> bool:
    """Return True if a stage's input files can be split by Parquet row group.

    The stage's only reader must be a Parquet reader that has not been given a `split` yet.
    """
    stage_functions = functions.get("stages", {}).get(stage, {})
    streams = stage_functions.get("input_stream") or (
        *functions.get(f"{stage}_input_stream", ()),
        functions.get(f"{stage}_reader", stage_functions.get("reader")),
    )
    if any("split" in getattr(stream, "keywords", ()) for stream in streams):
        return False
    names = [_function_name(stream) for stream in streams if stream is not None]
    readers = [name for name in names if name != "task_input_stream"]
    return readers in (["parquet_reader"], ["delta_file_reader"], ["iceberg_file_reader"])


def _may_be_folder(url: str) -> bool:
    """Return True if a URL may be a folder or a pattern, which only the nodes can expand."""
    return is_foreign(url) and ("*" in url or not url.endswith(PARQUET))


def _function_name(stream: Any) -> str:
    return getattr(getattr(stream, "func", stream), "__name__", "")


def _iter_stream_entries(functions: Mapping[str, Any]) -> Iterator[tuple[Any, str]]:
    """Yield a (dictionary, key) pair for each reader and stream chain among a job's functions."""
    for holder in (functions, *functions.get("stages", {}).values()):
        for name, value in holder.items():
            if name.endswith(("_reader", "put_stream")) and value is not None:
                yield holder, name


def _iter_streams(functions: Mapping[str, Any]) -> Iterator[Any]:
    for holder, name in _iter_stream_entries(functions):
        yield from [holder[name]] if callable(holder[name]) else holder[name]
