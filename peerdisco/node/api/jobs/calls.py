"""Reports the progress of those functions of a job that have call limits.

A maximum rate is an example of such a limit.
"""

from collections.abc import Iterator

from peerdisco.node.coordination.state.log_events import JobPhase
from peerdisco.node.coordination.state.status_messages import JobStatus
from peerdisco.spec.calls.call_limits import CallCounts
from peerdisco_common.rest.jobs import CallsView


def describe_calls(job: JobStatus) -> Iterator[CallsView]:
    """Yield the call counts and limits of each function that has call limits in a job.

    Examples of call limits are a maximum rate and a maximum concurrency.
    """
    for limits, counts in job.calls:
        tally = counts.tally
        live = counts if job.status is JobPhase.ACTIVE else CallCounts(counts.step)
        has_items = job.items >= 0
        total = job.items if has_items else limits.rows
        done = job.records if has_items else 0
        remaining = max(0, total - max(done, tally.finished))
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
            paused_s=live.paused_s,
            in_flight=live.in_flight,
            rate=live.rate,
            slowed_to=live.slowed_to,
            left_s=live.paused_s + remaining / live.finishing
            if remaining and live.finishing
            else None,
            spent=max(counts.spent, limits.spent),
            concurrency=limits.concurrency,
            max_rate=limits.rate,
            max_calls=limits.max_calls,
            remember=limits.remember,
        )
