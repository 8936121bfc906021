"""Inspects the signatures of a job's readers, streams and reduce function before submission."""

from collections.abc import Callable, Iterator, Mapping
from functools import partial
from typing import Any

from peerdisco.client.warnings import warn
from peerdisco.functions.params import Params
from peerdisco.util import fourth_option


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


def _function_name(stream: Any) -> str:
    return getattr(getattr(stream, "func", stream), "__name__", "")


def _iter_stream_entries(functions: Mapping[str, Any]) -> Iterator[tuple[Any, str]]:
    """Yield a (dictionary, key) pair for each reader and stream chain among a job's functions."""
    for holder in (functions, *functions.get("stages", {}).values()):
        for name, value in holder.items():
            if name.endswith(("_reader", "put_stream")) and value is not None:
                yield holder, name
