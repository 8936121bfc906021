"""Which wire version a job uses, and which nodes support it. Pure.

While a cluster is upgraded node by node, it runs releases that read inputs, partition keys, log and
report in different ways. A release is known by its highest wire version. A job gets that of the
oldest release in the cluster that understands it. All nodes that support this version may hold the
job's log, but only nodes of that very release run its tasks, so that its result is no mixture. When
none of them is left, the job starts again with its coordinator's version (`JobRestarted`).

- 1: the first release.
- 2: equal keys go to the same partition, whatever their zone and type; lines are reported while a
  task runs; a job's inputs are listed in pieces, and there may be millions; small packs and
  results are in the log.
- 3: outputs have checksums, and what has read one version of an output runs again when its task
  makes another; a job whose results cannot be stored can be killed.
- 4: a call of a map or an Executor gets its own copy of its arguments, and the variables that were
  sent with it.

A node that has not announced its versions yet is excluded from jobs above version 1. The first
release announces none, and knows no version 2. So above version 1 a group is formed by another
call, and an active job's record has another encoding (`job_records.py`): the first release ignores
what it cannot decode.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

PRINTING_WIRE = 2
"""From this version on, nodes report lines of tasks that still run."""

RETRYING_WIRE = 2
"""From this version on, workers report which failures of the user's code are transient."""

LISTING_WIRE = 2
"""From this version on, a job's inputs are committed in pieces."""

SMALL_JOBS_WIRE = 2
"""From this version on, small packs and results are in the log, and a new job runs ahead of it."""

EXACT_WIRE = 3
"""From this version on, all results of a job come from one version of each task's outputs."""

SPLITTING_WIRE = 3
"""From this version on, a task may read a part of a file."""

PLACING_WIRE = 3
"""From this version on, nodes reserve resources, and return attempts that they cannot begin."""

READINESS_WIRE = 3
"""From this version on, nodes say whether they have a job's libraries or its environment."""

Wires = Mapping[str, tuple[int, int]]
"""The lowest and the highest version of each node that has announced them."""


def common_wire(wires: Wires) -> int:
    """The highest version that all nodes support."""
    return min((highest for _, highest in wires.values()), default=1)


def wire_of_new_job(wires: Wires, needed: int) -> int:
    """The version of the oldest release that understands a job which needs this version."""
    return min((highest for _, highest in wires.values() if highest >= needed), default=needed)


def nodes_of_release(nodes: Iterable[str], wires: Wires, wire: int) -> list[str]:
    """Those of the nodes whose highest version is this one."""
    return [node for node in nodes if wires.get(node, (1, 1))[1] == wire]


def supporting_nodes(nodes: Iterable[str], wires: Wires, wire: int) -> list[str]:
    """Those of the nodes that are known to support a version."""
    ranges = ((node, wires.get(node, (1, 1))) for node in nodes)
    return [node for node, (lowest, highest) in ranges if lowest <= wire <= highest]
