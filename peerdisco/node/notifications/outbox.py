"""The queue of undelivered webhook messages, and the rules that limit its size.

Pure: it does no I/O and reads no clock.
"""

from collections.abc import Iterable, Sequence

from msgspec.structs import replace

from peerdisco_common.codec import Message
from peerdisco_common.rest.webhook import Event

WAITING_MAX = 400
"""This many messages fit into a register, together with the cursors of all schedules."""
DROPPED_KEPT = 10


class Report(Message, frozen=True, array_like=True):
    """One notification before it is formatted. Its `id` and `time` are set when it is queued.

    Attributes:
        event: A value of `Event`, stored as a string so that later releases can add values.
        detail: An error or a reason, which may contain any text of a user.
    """

    event: str
    schedule: str = ""
    run: str = ""
    detail: str = ""
    is_backfill: bool = False
    id: str = ""
    time: float = 0.0


class Outbox(Message, frozen=True, array_like=True):
    """The queue of undelivered webhook messages, oldest first.

    See `WebhookView` for the fields that are not listed here.

    Attributes:
        prefix: A random prefix for message IDs, so that they differ from the IDs for an earlier
            webhook.
        count: How many messages were ever added.
        retry_at: The time before which the webhook has asked to receive nothing, or 0.
    """

    prefix: str = ""
    count: int = 0
    waiting: tuple[Report, ...] = ()
    error: str = ""
    delivered_at: float = 0.0
    dropped: int = 0
    last_dropped: tuple[Report, ...] = ()
    retry_at: float = 0.0


def add(outbox: Outbox, reports: Iterable[Report], now: float) -> Outbox:
    """Add notifications to the queue of undelivered messages.

    If the queue is full, reports of success are dropped first, and then the oldest messages.
    """
    # The sides of a split cluster have the same prefix and count, so the time tells them apart.
    new = [
        replace(report, id=f"{outbox.prefix}-{number}-{round(now * 1000):x}", time=now)
        for number, report in enumerate(reports, outbox.count + 1)
    ]
    waiting = (*outbox.waiting, *new)
    by_importance = sorted(waiting, key=lambda report: report.event != Event.SUCCEEDED)
    excess = by_importance[: max(0, len(waiting) - WAITING_MAX)]
    return _drop(replace(outbox, count=outbox.count + len(new), waiting=waiting), excess)


def note_delivery(outbox: Outbox, report_id: str, now: float) -> Outbox:
    """Remove a message from the queue, because the webhook has accepted it."""
    waiting = tuple(report for report in outbox.waiting if report.id != report_id)
    return replace(outbox, waiting=waiting, error=outbox.error if waiting else "", delivered_at=now)


def note_failure(outbox: Outbox, error: str, oldest_time: float) -> Outbox:
    """Record a failed delivery, and drop the queued messages older than `oldest_time`.

    Messages expire only when a delivery fails. After a long outage of the cluster, delivery is
    therefore tried before anything is dropped.
    """
    expired = [report for report in outbox.waiting if report.time < oldest_time]
    return _drop(replace(outbox, error=error), expired) if outbox.waiting else outbox


def _drop(outbox: Outbox, reports: Sequence[Report]) -> Outbox:
    ids = {report.id for report in reports}
    waiting = tuple(report for report in outbox.waiting if report.id not in ids)
    return replace(
        outbox,
        waiting=waiting,
        error=outbox.error if waiting else "",
        dropped=outbox.dropped + len(reports),
        last_dropped=(*outbox.last_dropped, *reports)[-DROPPED_KEPT:],
    )
