"""`OutputRequests`: serves requests about a job's outputs between scheduling steps.

They come from readers outside the job, from the nodes that hold bundles, and from the driver, which
sums the outputs of large stages (`leader/summing.py`). This module is pure.
"""

from collections.abc import Sequence

from peerdisco.node.coordination.scheduling.context import Context
from peerdisco.node.coordination.state.log_events import OutputsLost, OutputsSummed
from peerdisco.node.coordination.state.results import can_recompute_for_readers
from peerdisco.node.coordination.state.tasks import LOSSES_MAX, TaskKey, has_output
from peerdisco.spec.messages.bundle_messages import BundleContents, Sums
from peerdisco.spec.messages.task_messages import ErrorKind, TaskError


class OutputRequests:
    """Serves a coordinator's requests about task outputs, using its uncommitted state.

    Lost outputs and output sizes are recorded as events, which are committed later.
    """

    def __init__(self, context: Context) -> None:
        self._context = context
        self._draft = context.draft

    def recompute(self, stage: int, tasks: Sequence[int], unreadable_urls: Sequence[str]) -> bool:
        """Schedule the lost outputs of `tasks` for recomputation, for a reader outside the job.

        `unreadable_urls` lists what the reader has failed to read. Returns True if any task was
        marked to run again.
        """
        draft = self._draft
        self._context.trackers.disk_space.protect_stage(stage)
        lost = tuple(
            number
            for number in dict.fromkeys(tasks)
            if draft.has_task(stage, number) and self._is_lost((stage, number), unreadable_urls)
        )
        if not lost or draft.ended:
            return False
        self._context.record(OutputsLost(stage=stage, tasks=lost, at=self._context.wall))
        return True

    def _is_lost(self, key: TaskKey, unreadable_urls: Sequence[str]) -> bool:
        task = self._draft.task(key)
        if not task.done:
            return False
        if not task.available and can_recompute_for_readers(self._draft, key[0]):
            return True
        return any(has_output(task, url) for url in unreadable_urls)

    def find_stage_to_sum(self) -> int | None:
        """Return the number of a finished stage whose output sizes must be collected, or None."""
        if self._draft.ended:
            return None
        stages = enumerate(self._draft.stages)
        return next(
            (number for number, stage in stages if stage.lacks_sums and stage.is_done), None
        )

    def record_sums(self, stage: int, changes: int, sums: Sums, lost: Sequence[int]) -> None:
        """Record the sizes of a stage's outputs, or rerun the tasks whose outputs are `lost`.

        `changes` is the stage's change counter from when the sizes were requested, so that stale
        sizes can be ignored. The job fails if outputs are lost LOSSES_MAX times in a row.
        """
        context = self._context
        if not lost:
            context.trackers.failed_sums = 0
            context.record(OutputsSummed(stage=stage, changes=changes, sums=sums, at=context.wall))
            return
        context.trackers.failed_sums += 1
        if context.trackers.failed_sums < LOSSES_MAX:
            context.record(OutputsLost(stage=stage, tasks=tuple(lost), at=context.wall))
            return
        name = self._draft.task_name(stage, lost[0])
        message = (
            f"the outputs of tasks such as {name} could not be read {LOSSES_MAX} times in "
            "a row: check the disk and the network of their node"
        )
        holder = self._draft.task((stage, lost[0])).holder
        context.fail_job(TaskError(ErrorKind.NODE, message, node=holder))

    def get_bundle(self, stage: int, bundle_id: str) -> BundleContents:
        """Return the list of outputs in a bundle (one node's shuffle outputs) that a stage reads.

        The list is empty if the bundle is unknown.
        """
        if not self._draft.reads_bundles(stage):
            return BundleContents((), ())
        return self._context.get_assigned_bundles(stage).contents(bundle_id)
