"""Determines from the survivors' reports which Raft groups need a recovery."""

from collections.abc import Mapping

import msgspec

from peerdisco.node.recovery.survivors import Report
from peerdisco.node.status.facts import LAYOUT_GROUP
from peerdisco_election import MemberReport, Overview


class Damage(msgspec.Struct):
    """The Raft groups that have no majority among the survivors.

    Attributes:
        keepers: For each group that can continue, the survivor with the newest log.
        unopened: The jobs' groups that a survivor opens once it can read the job's record.
        lost: The groups of which no survivor has a usable log.
        absent_voters: The nodes that these groups are waiting for.
    """

    keepers: dict[str, str] = msgspec.field(default_factory=dict)
    unopened: list[str] = msgspec.field(default_factory=list)
    lost: list[str] = msgspec.field(default_factory=list)
    absent_voters: list[str] = msgspec.field(default_factory=list)


def assess_damage(reports: Mapping[str, Report]) -> Damage:
    """Combine the reports of all survivors, which are given by node ID."""
    members: dict[str, dict[str, MemberReport]] = {LAYOUT_GROUP: {}}
    for node, report in reports.items():
        for name in (*report.voterless, *report.unopened):
            members.setdefault(name, {})
        for member in report.groups:
            members.setdefault(member.group, {})[node] = member

    damage = Damage()
    for name, group_reports in sorted(members.items()):
        closed = [node for node, report in reports.items() if name in report.unopened]
        group = Overview(group_reports, [node for node in reports if node not in closed])
        if group_reports and group.newest.voters:
            absent, is_stuck = group.missing_voters
            if not is_stuck:
                continue
            damage.absent_voters += absent
        elif name != LAYOUT_GROUP and not any(name in own.voterless for own in reports.values()):
            continue
        # The layout's log is opened at the start, so an unopened copy is corrupt.
        if closed and name != LAYOUT_GROUP:
            damage.unopened.append(name)
        elif keeper := _choose_keeper(group):
            damage.keepers[name] = keeper
        else:
            damage.lost.append(name)
    return damage


def _choose_keeper(group: Overview) -> str:
    """Return the voter with the newest log, or "" if no voter has survived.

    The ID breaks ties, so that two simultaneous recoveries choose the same node.
    """
    logs = [
        (report.recoveries, report.last_term, report.last, node)
        for node, report in group.reports.items()
        if report.takes_part and node in (*report.voters, *report.outgoing)
    ]
    return max(logs)[-1] if logs else ""
