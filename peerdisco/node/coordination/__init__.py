"""A job's replicated state, its scheduler, and the coordinator that drives both."""

from importlib import import_module
from typing import TYPE_CHECKING

from peerdisco.node.coordination.errors import JobRefused, JobUnreachable, NoNodeFits, NoSuchJob
from peerdisco.node.coordination.scheduling.config import CoordinationConfig, Policy
from peerdisco.node.coordination.scheduling.scheduler import SchedulerConfig
from peerdisco.node.coordination.state.log_events import JobPhase
from peerdisco.node.coordination.state.messages import (
    ArchivedJob,
    Event,
    JobHandle,
    JobStatus,
    ListedJob,
    RunningAttempt,
    StageStatus,
)

if TYPE_CHECKING:
    from peerdisco.node.coordination.catalog.job_records import owner_of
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
    "owner_of",
]

_OF_NODES = {"Coordination": "service", "Ports": "ports", "owner_of": "job_records"}
"""Names that are imported lazily: inline jobs use `state/` without a node's libraries."""

if not TYPE_CHECKING:  # hidden from type checkers, so that they still report unknown names

    def __getattr__(name: str) -> object:
        if name not in _OF_NODES:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        return getattr(import_module(f"{__name__}.{_OF_NODES[name]}"), name)
