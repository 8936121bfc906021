"""A job that earlier releases would run differently needs the nodes of this one."""

from __future__ import annotations

from functools import partial
from types import SimpleNamespace

import pytest

from peerdisco import Stage, csv_reader, jobpack, per_process
from peerdisco.client.jobs.calls import reads_partitions
from peerdisco.client.jobs.packing import build_pack
from peerdisco.client.jobs.planning import plan_job
from peerdisco.functions.readers import parquet_reader

pytestmark = pytest.mark.ci


def with_option(file, size, url, params, limit=1):
    return file


@pytest.mark.parametrize(
    ("options", "wire"),
    [
        ({"reduce": lambda records, params, limit=10: records}, 3),
        ({"reduce": lambda records, out, params=None: None}, 1),
        ({"map_reader": with_option}, 3),
        ({"map": per_process(partial, print)}, 3),
        ({"params": [per_process(partial, print)]}, 3),
        ({"map_output_stream": [with_option]}, 3),
        (
            {"map": None, "pipeline": [("split", Stage(process=print, input_chain=[with_option]))]},
            3,
        ),
        ({"map_reader": lambda file, size, url, skip=False: file}, 1),
        ({"map_reader": partial(csv_reader, quoting=False)}, 3),
        ({"map_reader": partial(csv_reader, skip=1)}, 1),
        ({"map_reader": partial(parquet_reader, text_partitions=["zip"])}, 3),
        ({"map_reader": parquet_reader, "input": ["file:///t/./year=2026/a.parquet"]}, 3),
        ({"map_reader": parquet_reader, "input": ["file:///t/year=2026/a.parquet"]}, 2),
        ({"map_reader": parquet_reader, "input": ["file:///t/a.parquet"]}, 2),
    ],
)
def test_a_job_requires_a_newer_wire_version_only_if_its_options_need_it(options, wire):
    plan = plan_job({"input": ["raw://a"], "map": lambda entry, params: (), **options})
    pack, _ = build_pack(SimpleNamespace(slots=lambda: 1), "job@1", plan)
    assert wire == pack[len(jobpack.MAGIC) - 1]


@pytest.mark.parametrize(
    ("name", "is_partitioned"), [("sales/./year=2026/a.parquet", True), ("a.parquet", False)]
)
def test_reads_partitions_detects_partition_folders_in_pushed_file_names(name, is_partitioned):
    functions = {"map_reader": parquet_reader}
    assert is_partitioned == reads_partitions(functions, ["tag://sales"], [name])
