"""Formats a stored notification as the JSON message that the webhook receives.

Pure: it does no I/O and reads no clock.
"""

from collections.abc import Callable
from html import escape

from peerdisco.node.notifications.outbox import Report
from peerdisco_common.rest.webhook import Event, Notification

_SENTENCES: dict[str, tuple[str, str]] = {
    Event.FAILED: (
        "A {kind} of the schedule `{schedule}` has failed",
        "For its output, run `peerdisco run --attach {run}`.",
    ),
    Event.HELD: (
        "The schedule `{schedule}` is held, and starts no run until someone decides",
        "Run `peerdisco schedule resolve {schedule}`.",
    ),
    Event.OVERDUE: (
        "The schedule `{schedule}` is overdue, and cannot start its next run",
        "See `peerdisco schedule show {schedule}`.",
    ),
    Event.REVOKED: (
        "The schedule `{schedule}` is paused",
        "To continue it, run `peerdisco schedule resume {schedule}`.",
    ),
    Event.SKIPPED: (
        "A run of the schedule `{schedule}` has skipped bad input",
        "For the reasons, run `peerdisco job logs {run}`.",
    ),
    Event.RECOVERED: ("The schedule `{schedule}` has recovered", "Its latest run has succeeded."),
    Event.SUCCEEDED: ("A {kind} of the schedule `{schedule}` has succeeded", ""),
    Event.TOLERANCE_LOST: (
        "The cluster has lost its fault tolerance",
        "Stop no other node, and see `peerdisco status`.",
    ),
    Event.TOLERANCE_RESTORED: ("The cluster has regained its fault tolerance", ""),
    Event.DISK_LOW: (
        "Disks are nearly full",
        (
            "To free space, find large tags with `peerdisco ddfs du -p`, delete some with "
            "`peerdisco ddfs rm --now TAG`, and run `peerdisco ddfs gc --now`."
        ),
    ),
    Event.SECRET_UNREADABLE: (
        "Secrets cannot be decrypted, because the cluster secret has changed",
        "Store them again with `peerdisco secret set` or `peerdisco webhook set`.",
    ),
    Event.PROGRAM_UNRUNNABLE: (
        "No node has the Python version that these schedules need",
        (
            "If they have packages, run `peerdisco schedule relock`. Otherwise, upgrade the nodes' "
            "Python, or store the programs again with `peerdisco schedule add --replace`."
        ),
    ),
    Event.CLUSTER_SPLIT: (
        "The cluster has split, and these nodes continue as a separate cluster",
        (
            "Each side of an outage has given the other side up. Choose the side to keep. On a "
            "machine of the discarded side, pause the schedules, and save the tags with "
            "`peerdisco backup FOLDER`. Then stop that side's nodes, move their data directories "
            "aside, and join them to the kept side with `peerdisco token join`. There, "
            "`peerdisco restore FOLDER --prefix other:` loads the saved tags for comparison."
        ),
    ),
    Event.TEST: ("This is a test of the cluster's webhook", ""),
}
"""What happened and what to do, for each event."""
_UNKNOWN = ("The cluster reports an event", "See `peerdisco status`.")
"""The sentences for an event that a node of a later release has stored."""


def describe_report(report: Report, quote: Callable[[str], str] = str) -> str:
    """Return what has happened and what to do. `quote` makes the users' text in it harmless."""
    kind = "backfill" if report.is_backfill else "run"
    summary, advice = (
        sentence.format(kind=kind, schedule=report.schedule, run=report.run)
        for sentence in _SENTENCES.get(report.event, _UNKNOWN)
    )
    detail = f": {quote(report.detail)}" if report.detail.strip() else ""
    return f"{summary}{detail}. {advice}".rstrip()


def build_notification(report: Report, cluster: str) -> Notification:
    """Format a report as the default message for the webhook. `cluster` is the cluster's ID."""
    text = describe_report(report, lambda detail: escape(quote_as_code(detail), quote=False))
    return Notification(
        id=report.id,
        event=str(report.event),
        time=report.time,
        cluster=cluster,
        schedule=report.schedule,
        run=report.run,
        text=f"peerdisco: {text}",
        detail=report.detail,
    )


def quote_as_code(text: str) -> str:
    """Format text as inline code, so that chat programs do not act on its links and markup."""
    line = " ".join(text.replace("`", "'").split())
    return f"`{line}`"
