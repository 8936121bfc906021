"""What clients see of a job's calls with limits."""

from __future__ import annotations

from collections.abc import Iterator

from peerdisco.node.coordination.state.log_events import JobPhase
from peerdisco.node.coordination.state.messages import JobStatus
from peerdisco.spec.call_limits import CallCounts
from peerdisco_common.rest.jobs import CallsView


def calls_of(job: JobStatus) -> Iterator[CallsView]:
    """The view of each function. Nothing is in flight once the job has ended."""
    for limits, counts in job.calls:
        tally = counts.tally
        now = counts if job.status is JobPhase.ACTIVE else CallCounts(counts.step)
        total, done = (job.items, job.records) if job.items >= 0 else (limits.rows, 0)
        left = max(0, total - max(done, tally.finished))
        yield CallsView(
            step=limits.step,
            function=limits.function,
            made=tally.made,
            remembered=tally.remembered,
            failed=tally.failed,
            refused=tally.refused,
            answered=tally.returned,
            equal=tally.equal,
            server_message=counts.server_message,
            paused_s=now.paused_s,
            in_flight=now.in_flight,
            rate=now.rate,
            slowed_to=now.slowed_to,
            left_s=now.paused_s + left / now.finishing if left and now.finishing else None,
            spent=max(counts.spent, limits.spent),
            concurrency=limits.concurrency,
            max_rate=limits.rate,
            max_calls=limits.max_calls,
            remember=limits.remember,
        )
