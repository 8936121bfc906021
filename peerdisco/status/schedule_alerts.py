"""Failed and overdue schedules, which the scheduling node announces to all nodes by gossip."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from contextlib import suppress

from peerdisco_common.codec import BadMessage, Message, decode, encode
from peerdisco_common.display import few
from peerdisco_gossip import Member

KEY = "schedules"


class ScheduleAlerts(Message, frozen=True, array_like=True):
    """The numbers of failed and overdue schedules, and the first few of their names."""

    failed: int = 0
    overdue: int = 0
    failed_names: str = ""
    overdue_names: str = ""

    def notices(self) -> list[str]:
        """Return the sentences that `peerdisco status` shows."""
        kinds = {"Failed": self.failed_names, "Overdue": self.overdue_names}
        return [
            f"{kind} schedules: {names}. See `peerdisco schedule show NAME`."
            for kind, names in kinds.items()
            if names
        ]


def encode_alerts(failed: Sequence[str], overdue: Sequence[str]) -> bytes:
    """Return the gossip value for these schedules, which is empty if there are none."""
    alerts = ScheduleAlerts(len(failed), len(overdue), few(failed), few(overdue))
    return encode(alerts) if failed or overdue else b""


def find_alerts(living: Iterable[Member]) -> ScheduleAlerts:
    """Return the alerts that any of these nodes has announced."""
    for value in filter(None, (member.metadata.get(KEY) for member in living)):
        with suppress(BadMessage):
            return decode(value, ScheduleAlerts)
    return ScheduleAlerts()
