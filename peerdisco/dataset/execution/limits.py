"""Gives the functions of a query whose calls have limits their numbers and their `CallLimits`."""

from __future__ import annotations

import dataclasses
from collections.abc import Mapping

from msgspec.structs import replace

from peerdisco.client.call_limits import with_code
from peerdisco.client.errors import BadJob
from peerdisco.client.resolve import Peer, connect
from peerdisco.dataset.plan.nodes import Node, rewritten
from peerdisco.dataset.plan.python_steps import RowFunction
from peerdisco.spec.call_limits import CallLimits
from peerdisco_common.urls import TAG


def with_limits(
    query: Node, peer: Peer, spent: Mapping[int, int], files: object, target: str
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
            limits[number] = replace(own, step=number, spent=spent.get(number, 0))
        numbered = dataclasses.replace(step, number=number)
        return dataclasses.replace(node, step=numbered, inputs=inputs)

    query, codes = rewritten(query, rewrite), dict[str, str]()
    for one in limits.values():
        if one.remember and codes.setdefault(one.remember, one.code) != one.code:
            raise BadJob(f"two functions have remember={one.remember!r}: give each its own name")
        if one.remember and target == TAG + one.remember:
            raise BadJob(f"writing {target} would replace the remembered results: name another tag")
    return query, limits
