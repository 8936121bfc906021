"""Job packs and results name modules. What a program of a release may have pickled stays there."""

from __future__ import annotations

import importlib

import pytest

PLACES = {
    "peerdisco.client.async_ddfs": ["AsyncDDFS"],
    "peerdisco.client.cluster": ["Cluster"],
    "peerdisco.client.ddfs": ["DDFS"],
    "peerdisco.client.errors": ["JobError", "NotFound"],
    "peerdisco.client.filesystem": ["DDFSFileSystem"],
    "peerdisco.client.job": ["Job"],
    "peerdisco.client.jobs.future": ["as_completed"],
    "peerdisco.client.resolve": ["connect"],
    "peerdisco.client.results": ["result_iterator", "ResultUrls"],
    "peerdisco.client.submitting.stages": ["Stage"],
    "peerdisco.client.tagging.tagnames": ["InvalidTag"],
    "peerdisco.dataflow.columns.columns": ["Columns"],
    "peerdisco.dataflow.records": ["chain_reader", "read_records"],
    "peerdisco.dataflow.texts.csv_rows": ["csv_reader"],
    "peerdisco.disco.job": ["Job", "JobError"],
    "peerdisco.disco.nodes": ["prepare"],
    "peerdisco.disco.stageless": ["_nothing", "_write"],
    "peerdisco.disco.worker.classic.external": ["Program"],
    "peerdisco.disco.worker.files": ["described_stream", "nothing"],
    "peerdisco.disco.worker.stages": ["_done", "_init", "_process", "_run"],
    "peerdisco.functions.commands": [
        "Command",
        "MapCommand",
        "ReduceCommand",
        "text_output_stream",
    ],
    "peerdisco.functions.params": ["Params"],
    "peerdisco.functions.readers": ["arrow_reader", "file_reader", "json_reader", "parquet_reader"],
    "peerdisco.functions.ready": ["nop_map", "nop_reduce", "sum_combiner", "sum_reduce"],
    "peerdisco.functions.streams": ["gzip_reader", "plain_output_stream", "task_input_stream"],
    "peerdisco.functions.task": ["get", "put", "this_partition"],
    "peerdisco.jobpack": ["_cached"],
    "peerdisco.util": ["kvgroup"],
}


@pytest.mark.parametrize("module", PLACES)
def test_names_are_pickled_with_the_modules_of_earlier_releases(module):
    """Nodes of these must load new packs, too, so an alias at the old place is not enough."""
    loaded = importlib.import_module(module)
    assert {module} == {getattr(loaded, name).__module__ for name in PLACES[module]}
