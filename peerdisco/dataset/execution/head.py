"""Computes the first rows of a query from as few files as possible, for `take` and `head`."""

from collections.abc import Iterator
from dataclasses import replace

from peerdisco.client.resolve import LazyCluster
from peerdisco.dataset.execution.running import Run
from peerdisco.dataset.plan.nodes import Node, has_unsampled_column, map_sources, walk
from peerdisco.dataset.plan.sql_steps import SqlStep
from peerdisco.dataset.results import Rows
from peerdisco.dataset.sources.files import list_files
from peerdisco.dataset.sources.source import Source
from peerdisco.errors import BadQuery

GROWTH = 8
"""The factor by which the number of files increases when more rows are needed."""


def compute_head(run: Run, root: Node, count: int) -> Rows:
    """Return the first `count` rows of a query that ends with a limit for each task."""
    for partial_query in _queries_on_first_files(root, run.cluster):
        try:
            rows = run.result(partial_query).rows().head(count)
        except BadQuery:
            # A missing column may exist only in the files that have not been read yet.
            if not any(_depends_on_inference(node) for node in walk(partial_query)):
                raise
        else:
            if len(rows) == count:
                return rows
    return run.result(root).rows().head(count)


def _depends_on_inference(node: Node) -> bool:
    """Return True for a SQL step whose input types may change if more files are read.

    Such a step could fail just because too few files were read to infer the types.
    """
    is_sql = isinstance(node.step, SqlStep)
    return is_sql and (
        has_unsampled_column(node) or any(upstream.is_inferring for upstream in walk(node))
    )


def _queries_on_first_files(root: Node, cluster: LazyCluster) -> Iterator[Node]:
    """Yield copies of the query that read only its first 1, 8, 64, ... files.

    The complete query is never yielded. Nothing is yielded if the query has a shuffle.
    """
    read, *later = walk(root)
    if any(len(node.inputs) != 1 or node.step.shuffle_keys(0) is not None for node in later):
        return
    assert read.source is not None
    source = read.source.with_fixed_files(cluster)
    count = 1
    while True:
        inputs = source.inputs[: count + 1]
        if source.is_files:
            inputs = [file.job_input for file in list_files(cluster, source.inputs, count + 1)]
        if len(inputs) <= count:
            return
        yield _with_source(root, replace(source, inputs=inputs[:count]))
        count *= GROWTH


def _with_source(root: Node, source: Source) -> Node:
    return map_sources(root, lambda _: source)
