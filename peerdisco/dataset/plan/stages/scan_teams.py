"""Groups small scans into *teams*, each of which is read by a single task.

Each scan in a team supplies the smaller input of a join.

A star join has many small tables. Starting a task and storing its broadcast costs more than reading
such a table, so the scans of a stage share their tasks. `spec/inputs/file_groups.py` forms these
tasks.
"""

from collections.abc import Mapping, Sequence

from msgspec.structs import replace

from peerdisco.dataset.plan.exchanges import SmallSide
from peerdisco.dataset.plan.nodes import Node, find_consumers
from peerdisco.dataset.plan.reshaping import Drop, Rename
from peerdisco.dataset.plan.sql_steps import Filter, Project
from peerdisco.dataset.plan.stages.lowering import PhysicalPlan

TEAM_BYTES = 8 << 20
TEAM_SCANS_MAX = 16
"""The limits of a team: the decoded size of the columns that it reads, and its number of scans."""


def form_teams(plan: PhysicalPlan) -> None:
    """Group the small scans of each stage into numbered teams, each read by one task.

    The members of a team are made adjacent in the stage's inputs.
    """
    consumers = find_consumers(plan.root)
    number = 0
    for stage in plan.stages:
        teams: dict[str, int] = {}
        room = 0.0
        members = 0
        for scan in stage.nodes:
            read = plan.reads.get(scan.name)
            if read is None or not read.is_plain_parquet or not _is_small_side(scan, consumers):
                continue
            statistics = read.source.statistics if read.source else None
            if statistics is None or (size := statistics.size(read.wanted)) > TEAM_BYTES:
                continue
            if not members or size > room or members == TEAM_SCANS_MAX:
                number += 1
                room = TEAM_BYTES
                members = 0
            teams[scan.name] = number
            room -= size
            members += 1
        inputs = (replace(entry, team=teams.get(entry.name, 0)) for entry in stage.inputs)
        stage.inputs = sorted(inputs, key=lambda entry: entry.team)


def _is_small_side(node: Node, consumers: Mapping[Node, Sequence[Node]]) -> bool:
    """Return True if a scan's only purpose is to supply the whole smaller input of one join.

    A task can publish only once for each join, so the branches of a union need their own tasks.
    """
    while len(consumers[node]) == 1:
        (node,) = consumers[node]
        if not isinstance(node.step, Filter | Project | Rename | Drop):
            return isinstance(node.step, SmallSide)
    return False
