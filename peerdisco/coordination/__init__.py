"""A job's replicated state, its scheduler, and the coordinator that drives both."""

from peerdisco.coordination.errors import JobRefused, JobUnreachable, NoNodeFits, NoSuchJob
from peerdisco.coordination.job_records import owner_of
from peerdisco.coordination.ports import Ports
from peerdisco.coordination.service import Coordination
from peerdisco.coordination.state.config import CoordinationConfig, Policy
from peerdisco.coordination.state.log_events import JobPhase
from peerdisco.coordination.state.messages import (
    ArchivedJob,
    Event,
    JobHandle,
    JobStatus,
    JobSummary,
    RunningAttempt,
    StageStatus,
)
from peerdisco.coordination.state.scheduler import SchedulerConfig

__all__ = [
    "Coordination",
    "CoordinationConfig",
    "SchedulerConfig",
    "Policy",
    "Ports",
    "JobHandle",
    "JobStatus",
    "JobSummary",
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
