"""Built-in functions, readers and streams for a map and a reduce."""

from typing import Any

from peerdisco.disco.worker.classic.prototypes import (  # noqa: F401 - `*` must not hide Python's own
    combiner,
    map,  # noqa: A004
    partition,
    reduce,
    reduce2,
)
from peerdisco.disco.worker.task_io import (
    DiscoPlainOut,
    InputStream,
    OutputStream,
    StreamCombiner,
    chain_reader,
    chain_stream,
    default_stream,
    disco_input_stream,
    disco_output_stream,
    gzip_line_reader,
    gzip_line_stream,
    gzip_reader,
    gzip_stream,
    old_netstr_reader,
    plain_output_stream,
    re_reader,
    string_input_stream,
    task_input_stream,
    task_output_stream,
)
from peerdisco.functions import (
    default_partition,
    make_range_partition,
    noop,
    nop_map,
    nop_reduce,
    sum_combiner,
    sum_reduce,
)

map_input_stream = reduce_input_stream = task_input_stream
map_output_stream = reduce_output_stream = task_output_stream


def init(entries: Any, params: Any) -> None:
    """Do nothing. This is the default `map_init` and `reduce_init` function."""


def notifier(urls: Any) -> None:
    """Do nothing. This is the default `notifier` for `result_iterator`."""


__all__ = [
    "DiscoPlainOut",
    "InputStream",
    "OutputStream",
    "StreamCombiner",
    "chain_reader",
    "chain_stream",
    "default_partition",
    "default_stream",
    "disco_input_stream",
    "disco_output_stream",
    "gzip_line_reader",
    "gzip_line_stream",
    "gzip_reader",
    "gzip_stream",
    "init",
    "make_range_partition",
    "map_input_stream",
    "map_output_stream",
    "noop",
    "nop_map",
    "nop_reduce",
    "notifier",
    "old_netstr_reader",
    "plain_output_stream",
    "re_reader",
    "reduce_input_stream",
    "reduce_output_stream",
    "string_input_stream",
    "sum_combiner",
    "sum_reduce",
    "task_input_stream",
    "task_output_stream",
]
