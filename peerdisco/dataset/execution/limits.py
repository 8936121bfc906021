"""Gives the functions of a query whose calls have limits their numbers and their `CallLimits`."""

from __future__ import annotations

import dataclasses
import math
from collections.abc import Mapping
from functools import partial

from msgspec.structs import replace

from peerdisco.client.call_limits import with_code
from peerdisco.client.cluster import Cluster
from peerdisco.client.errors import BadJob
from peerdisco.client.resolve import Peer, connect
from peerdisco.dataset.plan.nodes import Node, rewritten
from peerdisco.dataset.plan.python_steps import Limit, Read, RowFunction, Tabulate, Union
from peerdisco.dataset.plan.reshaping import Drop, Rename
from peerdisco.dataset.plan.sql_steps import Project, Sort
from peerdisco.spec.call_limits import CallLimits
from peerdisco_common.urls import TAG


def with_limits(
    query: Node, peer: Peer, cluster: Cluster, spent: Mapping[int, int], files: object, target: str
) -> tuple[Node, dict[int, CallLimits]]:
    """Number these steps from 1; one that the query has twice shares its limits. Raises BadJob.

    `spent` has the calls that earlier jobs have made, and `files` are the job's required ones.
    """
    numbers: dict[int, int] = {}
    limits: dict[int, CallLimits] = {}

    def rewrite(node: Node, inputs: tuple[Node, ...]) -> Node:
        if (own := node.limits) is None or not isinstance(step := node.step, RowFunction):
            return node.over(*inputs)
        if (number := numbers.setdefault(id(step), len(numbers) + 1)) not in limits:
            own = with_code(own, step.function, connect(peer), files) if own.remember else own
            rows = round(_rows(node.inputs[0], cluster))
            limits[number] = replace(own, step=number, spent=spent.get(number, 0), rows=rows)
        numbered = dataclasses.replace(step, number=number)
        return dataclasses.replace(node, step=numbered, inputs=inputs)

    query, codes = rewritten(query, rewrite), dict[str, str]()
    for one in limits.values():
        if one.remember and codes.setdefault(one.remember, one.code) != one.code:
            raise BadJob(f"two functions have remember={one.remember!r}: give each its own name")
        if one.remember and target == TAG + one.remember:
            raise BadJob(f"writing {target} would replace the remembered results: name another tag")
    return query, limits


def _rows(node: Node, cluster: Cluster) -> float:
    """About how many rows a node gives; 0 if that depends on their values."""
    rows = partial(_rows, cluster=cluster)
    match step := node.step:
        case Read() if node.source:
            return node.source.rows(cluster) * math.prod(one.share for one in step.draws)
        case Limit(count=count) | Sort(count=int(count)):
            return min(count, rows(node.inputs[0]) or count)
        case Union():
            parts = list(map(rows, node.inputs))
            return sum(parts) if all(parts) else 0
        case RowFunction(method="map") | Tabulate() | Project() | Rename() | Drop() | Sort():
            return rows(node.inputs[0])
    return 0
