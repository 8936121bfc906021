"""`ItemJobs`: adds function calls (items) to map jobs, and reads their results."""

from peerdisco.node.coordination import calls
from peerdisco.node.coordination.errors import JobOver, JobRefused
from peerdisco.node.coordination.jobs import Jobs
from peerdisco.node.coordination.leader_client import LeaderClient
from peerdisco.node.coordination.ports import Ports
from peerdisco.node.coordination.scheduling.config import CoordinationConfig
from peerdisco.node.coordination.state.captured_output import add_captured_output
from peerdisco.node.coordination.state.log_events import JobPhase
from peerdisco.node.coordination.state.messages import AddItems, DoneRequest
from peerdisco.node.coordination.state.status_messages import DoneBatch, DoneBatches
from peerdisco.node.coordination.state.view import build_batch_page, build_empty_page


class ItemJobs:
    """Adds items (the arguments of single calls) to map jobs, and reads their results.

    Methods raise the same errors as `Jobs`. They raise JobRefused for a job that does not process
    items.
    """

    def __init__(self, ports: Ports, config: CoordinationConfig, jobs: Jobs) -> None:
        self._config = config
        self._jobs = jobs
        self._leader_client = LeaderClient(ports, config)

    async def add(self, request: AddItems) -> bool:
        """Append items (arguments of calls) to a job.

        Returns True if the job now contains the items, or False if it will never accept them.
        """
        try:
            route = self._jobs.route(request.job)
            found = await self._leader_client.call(calls.ADD_ITEMS, request, route)
        except JobOver:
            found = await self._read_archived(DoneRequest(request.job))
        end = request.first + sum(block.count for block in request.blocks)
        is_taken = _require_items(request.job, found).items >= end
        if not is_taken and found.items != request.first and found.phase is JobPhase.ACTIVE:
            raise JobRefused(
                f"the next item of job {request.job!r} is number {found.items}, not {request.first}"
            )
        return is_taken

    async def done(self, request: DoneRequest) -> DoneBatches:
        """Return newly finished batches of items, waiting up to the request's timeout for one."""
        config = self._config
        try:
            found = await self._leader_client.call(
                calls.DONE_BATCHES,
                request,
                self._jobs.route(request.job),
                timeout_s=request.timeout_s + config.status_timeout_s,
                call_timeout_s=request.timeout_s + config.settle_s + config.call_timeout_s,
            )
        except JobOver:
            found = await self._read_archived(request)
        return _require_items(request.job, found)

    async def first_lost(self, job: str) -> DoneBatch | None:
        """Return the first call of a map job that failed because its worker was lost, or None."""
        after = 0
        while True:
            page = await self.done(DoneRequest(job, after))
            lost = next((batch for batch in page.batches if batch.error is not None), None)
            if lost is not None or not page.has_more:
                return lost
            after += len(page.batches)

    async def _read_archived(self, request: DoneRequest) -> DoneBatches:
        job = await self._jobs.archived(request.job)
        status = job.status
        if status.items < 0:
            return build_empty_page(job.spec, status.status, status.error)
        page = build_batch_page(
            status.items, job.done, request.after, status.status, status.error, status.events
        )
        return add_captured_output(page, status.events, request)


def _require_items(job: str, found: DoneBatches) -> DoneBatches:
    if found.items < 0:
        raise JobRefused(
            f"job {job!r} has no items, because it was not created by `map` or an Executor"
        )
    return found
