"""Ready-made functions for jobs, with the names that Disco gave them.

    from peerdisco.functions import sum_combiner, sum_reduce

Functions of a job find the same names without importing them.
"""

from peerdisco.dataflow import chain_reader, default_partition
from peerdisco.dataflow.texts.csv_rows import csv_reader
from peerdisco.functions.counters import increment_counter
from peerdisco.functions.params import Params
from peerdisco.functions.readers import (
    arrow_reader,
    file_reader,
    json_reader,
    parquet_reader,
    warc_reader,
)
from peerdisco.functions.ready import (
    make_range_partition,
    noop,
    nop_map,
    nop_reduce,
    sum_combiner,
    sum_reduce,
)
from peerdisco.functions.streams import (
    chain_stream,
    default_stream,
    disco_input_stream,
    disco_output_stream,
    gzip_line_reader,
    gzip_line_stream,
    gzip_reader,
    gzip_stream,
    plain_output_stream,
    re_reader,
    string_input_stream,
    task_input_stream,
    task_output_stream,
)
from peerdisco.functions.task import (
    Task,
    get,
    put,
    this_host,
    this_input_name,
    this_inputs,
    this_name,
    this_partition,
)

__all__ = [
    "Params",
    "nop_map",
    "nop_reduce",
    "noop",
    "sum_combiner",
    "sum_reduce",
    "default_partition",
    "make_range_partition",
    "chain_reader",
    "csv_reader",
    "json_reader",
    "file_reader",
    "parquet_reader",
    "arrow_reader",
    "warc_reader",
    "gzip_reader",
    "gzip_line_reader",
    "re_reader",
    "task_input_stream",
    "string_input_stream",
    "disco_input_stream",
    "default_stream",
    "chain_stream",
    "gzip_stream",
    "gzip_line_stream",
    "task_output_stream",
    "disco_output_stream",
    "plain_output_stream",
    "Task",
    "this_name",
    "this_host",
    "this_partition",
    "this_inputs",
    "this_input_name",
    "put",
    "get",
    "increment_counter",
]
