"""Encodes alerts about schedules, which the node that runs the schedules spreads by gossip."""

from collections.abc import Iterable, Sequence

from peerdisco_common.codec import Message, decode_or, encode
from peerdisco_common.display import few
from peerdisco_gossip import Member

KEY = "schedules"


class ScheduleAlerts(Message, frozen=True, array_like=True):
    """Counts the job schedules that have a problem, and names the first few of each kind.

    A schedule is failed, overdue or held. Held means that it is stopped after a failed run, until a
    person decides how to continue. A held schedule is also counted as failed, but is named only as
    held. A schedule is skipping if its latest run has left out bad files or records.
    """

    failed: int = 0
    overdue: int = 0
    failed_names: str = ""
    overdue_names: str = ""
    held: int = 0
    held_names: str = ""
    skipping: int = 0
    skipping_names: str = ""

    def notices(self) -> list[str]:
        """Return the warnings about job schedules that `peerdisco status` shows."""
        kinds = {
            "Held": self.held_names,
            "Failed": self.failed_names,
            "Overdue": self.overdue_names,
        }
        notices = [f"{kind} schedules: {names}" for kind, names in kinds.items() if names]
        if self.skipping:
            names = self.skipping_names or self.skipping
            notices.append(f"Schedules that have skipped bad files or records: {names}")
        return [f"{notice}. See `peerdisco schedule show NAME`." for notice in notices]


def encode_alerts(
    failed: Sequence[str], overdue: Sequence[str], held: Sequence[str], skipping: Sequence[str] = ()
) -> bytes:
    """Encode the schedules that have a problem for gossip, or return b"" if none exist."""
    alerts = ScheduleAlerts(
        failed=len(failed),
        overdue=len(overdue),
        failed_names=few([name for name in failed if name not in held]),
        overdue_names=few(overdue),
        held=len(held),
        held_names=few(held),
        skipping=len(skipping),
        # Gossip has room for three lists of names.
        skipping_names="" if failed and overdue and held else few(skipping),
    )
    return encode(alerts) if failed or overdue or held or skipping else b""


def find_alerts(living: Iterable[Member]) -> ScheduleAlerts:
    """Return the alerts about schedules that any of these nodes has announced."""
    announced = (decode_or(member.metadata.get(KEY), ScheduleAlerts, None) for member in living)
    return next(filter(None, announced), ScheduleAlerts())
