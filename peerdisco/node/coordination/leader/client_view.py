"""`ClientView`: what a coordinator may tell clients about its job.

Clients see only committed events. Even a committed end is hidden for a while: a job is shown as
ready only when its results can be read (`finalizer.py`).
"""

from msgspec.structs import replace

from peerdisco.node.coordination.leader.finalizer import Finalizer
from peerdisco.node.coordination.replica import JobGroup
from peerdisco.node.coordination.state.captured_output import add_captured_output, has_new_lines
from peerdisco.node.coordination.state.log_events import JobPhase
from peerdisco.node.coordination.state.messages import DoneRequest
from peerdisco.node.coordination.state.results import has_kept_stages
from peerdisco.node.coordination.state.status_messages import DoneBatches, JobStatus
from peerdisco.node.coordination.state.view import build_batch_page, build_empty_page, job_status


class ClientView:
    """Builds what clients see of one job: its status, and its finished batches of items.

    Only committed state is used. `me` is this node's id, and `own_wire` is the highest protocol
    version that this node supports.
    """

    def __init__(self, group: JobGroup, me: str, finalizer: Finalizer, own_wire: int) -> None:
        self._job = group.job
        self._group = group.group
        self._replica = group.replica
        self._me = me
        self._finalizer = finalizer
        self._own_wire = own_wire

    def has_ended(self) -> bool:
        """Return True if the job may be reported to clients as ended.

        This requires that its results, if it has any, are readable.
        """
        state = self._replica.state
        is_serving_outputs = state.keeps_results or has_kept_stages(state)
        if is_serving_outputs and not self._may_replace_results():
            return True
        return state.ended and not self._finalizer.is_saving

    def build_status(self) -> JobStatus:
        """Return the job's status for clients. It shows as active until `has_ended` is True."""
        status = self._finalizer.hide_unsaved_results(self.build_committed_status())
        if self._may_replace_results():
            return replace(status, status=JobPhase.ACTIVE, ended=0.0, results=())
        return status

    def build_committed_status(self) -> JobStatus:
        """Return the status according to the log, whether or not the results are readable."""
        return job_status(
            self._job,
            self._replica.state,
            coordinator=self._me,
            term=self._group.term,
            voters=self._group.voters,
        )

    def has_new_batches(self, request: DoneRequest) -> bool:
        """Return True if a client that is waiting for finished batches should be answered now."""
        state = self._replica.state
        if state.items is None:
            return state.spec is not None or state.ended
        is_new = len(state.items.done) > request.after or has_new_lines(state.history, request)
        return is_new or self.has_ended()

    def list_batches(self, request: DoneRequest) -> DoneBatches:
        """Return the requested page of finished batches, with warnings and captured output."""
        state = self._replica.state
        if state.items is None:
            return build_empty_page(state.spec, state.phase, state.error)
        events = [*state.history.warnings, *state.history.printed]
        page = build_batch_page(
            items=state.items.total,
            done=state.items.done,
            after=request.after,
            phase=state.phase if self.has_ended() else JobPhase.ACTIVE,
            error=state.error,
            events=events,
        )
        page = add_captured_output(page, events, request)
        waiting_reasons = () if state.ended else (f"WARNING: {text}" for text in state.lacks)
        return replace(page, warnings=(*page.warnings, *waiting_reasons))

    def _may_replace_results(self) -> bool:
        """Return True if the job's result URLs may still change because of an upgrade.

        They change if the job restarts on a newer release.

        This applies to a job from an older release whose temporary results are incomplete. Such a
        job is not shown as ready, because clients would receive URLs that soon stop working.
        """
        state = self._replica.state
        return state.keeps_results and not state.complete and state.wire < self._own_wire
