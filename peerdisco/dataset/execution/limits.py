"""Client-side preparation of the call limits, such as rate limits, of a query's functions."""

import dataclasses
import math
from collections.abc import Mapping
from functools import partial

from msgspec.structs import replace

from peerdisco.client.call_limits import with_code
from peerdisco.client.cluster import Cluster
from peerdisco.client.errors import BadJob
from peerdisco.client.resolve import Peer, connect
from peerdisco.dataset.plan.nodes import Node, rewrite_plan
from peerdisco.dataset.plan.python_steps import (
    ColumnFunction,
    Limit,
    Read,
    RowFunction,
    Tabulate,
    Union,
)
from peerdisco.dataset.plan.repartitioning import Repartition
from peerdisco.dataset.plan.reshaping import Drop, Rename
from peerdisco.dataset.plan.sql_steps import Project, Sort
from peerdisco.spec.calls.call_limits import CallLimits
from peerdisco_common.urls import TAG


def assign_call_limits(
    query: Node, peer: Peer, cluster: Cluster, spent: Mapping[int, int], files: object, target: str
) -> tuple[Node, dict[int, CallLimits]]:
    """Number the steps that have call limits, and return the new query and the limits by number.

    Numbers start at 1. A step that occurs twice in the query shares one set of limits. `spent`
    contains the number of calls that earlier jobs made for each step, and `files` are the job's
    required files.

    Raises BadJob if a `remember` name is used by two functions, or is the output tag.
    """
    numbers: dict[int, int] = {}
    limits: dict[int, CallLimits] = {}

    def rewrite(node: Node, inputs: tuple[Node, ...]) -> Node:
        declared = node.limits
        step = node.step
        if declared is None or not isinstance(step, RowFunction):
            return node.over(*inputs)
        number = numbers.setdefault(id(step), len(numbers) + 1)
        if number not in limits:
            declared = (
                with_code(declared, step.function, connect(peer), files)
                if declared.remember
                else declared
            )
            rows = round(_estimate_rows(node.inputs[0], cluster))
            limits[number] = replace(declared, step=number, spent=spent.get(number, 0), rows=rows)
        numbered = dataclasses.replace(step, number=number)
        return dataclasses.replace(node, step=numbered, inputs=inputs)

    query = rewrite_plan(query, rewrite)
    codes = dict[str, str]()
    for limit in limits.values():
        if limit.remember and codes.setdefault(limit.remember, limit.code) != limit.code:
            raise BadJob(f"two functions have remember={limit.remember!r}: give each its own name")
        if limit.remember and target == TAG + limit.remember:
            raise BadJob(f"writing {target} would replace the remembered results: name another tag")
    return query, limits


def _estimate_rows(node: Node, cluster: Cluster) -> float:
    """Estimate the number of rows that a node produces, or return 0 if it depends on the data."""
    rows = partial(_estimate_rows, cluster=cluster)
    step = node.step
    match step:
        case Read() if node.source:
            return node.source.rows(cluster) * math.prod(draw.share for draw in step.draws)
        case Limit(count=count) | Sort(count=int(count)):
            return min(count, rows(node.inputs[0]) or count)
        case Union():
            parts = list(map(rows, node.inputs))
            return sum(parts) if all(parts) else 0
        case RowFunction(method="map") | Tabulate() | Project() | Rename() | Drop() | Sort():
            return rows(node.inputs[0])
        case Repartition() | ColumnFunction():
            return rows(node.inputs[0])
    return 0
