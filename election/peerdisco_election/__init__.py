"""Raft consensus for many small groups in one process.

Each node runs one `Groups`, which hands out a `Group` for every group that the node belongs to.
`Core` is the protocol itself. The caller provides the replicated state (`StateMachine`) and the
transport (`Links`, `Datagrams`). Start with the README beside this package.
"""

from peerdisco_election.config import RaftConfig
from peerdisco_election.core import Core
from peerdisco_election.driver.group import Group
from peerdisco_election.driver.groups import Groups
from peerdisco_election.driver.inspection import Inspector, MemberReport, Overview, report_of
from peerdisco_election.driver.ports import Datagrams, Links, Network, StateMachine
from peerdisco_election.driver.storage import Store, is_damaged
from peerdisco_election.effects import LeaderChanged
from peerdisco_election.errors import CorruptLog, Dropped, NotLeader, RaftError, Unknown
from peerdisco_election.messages import Configuration, Recovery
from peerdisco_election.recovery import describe as describe_recovery
from peerdisco_election.status import Cause, CoreStatus, Election, GroupStatus, Role

__all__ = [
    "Groups",
    "Group",
    "StateMachine",
    "LeaderChanged",
    "NotLeader",
    "Dropped",
    "Unknown",
    "RaftError",
    "CorruptLog",
    "RaftConfig",
    "Links",
    "Datagrams",
    "Network",
    "Store",
    "is_damaged",
    "report_of",
    "GroupStatus",
    "CoreStatus",
    "Election",
    "Cause",
    "Inspector",
    "Overview",
    "MemberReport",
    "Recovery",
    "describe_recovery",
    "Role",
    "Configuration",
    "Core",
]
