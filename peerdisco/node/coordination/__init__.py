"""Job coordination: accepts jobs, schedules their tasks, and archives them when they end.

There is no master node. Each job has its own small Raft group, whose leader is the job's
*coordinator*, and a *job record* in the DHT that lists the group's voters.

- `jobs.py` submits, finds and stops jobs from any node.
- `job_groups.py` hosts this node's Raft groups, and `leader/` drives the jobs that it leads.
- `state/` is the state machine that a group replicates.
- `scheduling/` makes the coordinator's decisions. Its `core.py` explains the protocol.
- `agent/` requests tasks from the coordinators, and runs them on this node.
- `cleanup/` removes what ended jobs leave behind.
"""

from importlib import import_module
from typing import TYPE_CHECKING

from peerdisco.node.coordination.errors import JobRefused, JobUnreachable, NoNodeFits, NoSuchJob
from peerdisco.node.coordination.scheduling.config import (
    CoordinationConfig,
    Policy,
    SchedulerConfig,
)
from peerdisco.node.coordination.state.log_events import JobPhase
from peerdisco.node.coordination.state.status_messages import (
    ArchivedJob,
    Event,
    JobHandle,
    JobStatus,
    ListedJob,
    RunningAttempt,
    StageStatus,
)

if TYPE_CHECKING:
    from peerdisco.node.coordination.ports import Ports
    from peerdisco.node.coordination.service import Coordination

__all__ = [
    "Coordination",
    "CoordinationConfig",
    "SchedulerConfig",
    "Policy",
    "Ports",
    "JobHandle",
    "JobStatus",
    "ListedJob",
    "ArchivedJob",
    "JobPhase",
    "StageStatus",
    "RunningAttempt",
    "Event",
    "NoSuchJob",
    "JobRefused",
    "NoNodeFits",
    "JobUnreachable",
]

_OF_NODES = {"Coordination": "service", "Ports": "ports"}
"""Names that are imported lazily, so that inline jobs can use `state/` without node libraries."""

if not TYPE_CHECKING:  # hidden from type checkers, so that they still report unknown names

    def __getattr__(name: str) -> object:
        if name not in _OF_NODES:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        return getattr(import_module(f"{__name__}.{_OF_NODES[name]}"), name)
