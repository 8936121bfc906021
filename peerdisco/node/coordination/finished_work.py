"""`FinishedWork`: saves the finished tasks of a failed or killed job, so that it can be resumed.

Each finished task becomes an entry in a tag for its stage (`output_cache/`). Final results are
blobs, which these tags protect from garbage collection. Intermediate outputs stay on their nodes,
as segments of the job that produced them. That job's record lists the tags as its *keepers*, and
nodes keep its segments while any keeper exists and has not expired (`agent/leftovers.py`). In the
same way, keepers can make a purge leave a job's files in its output directory
(`cleanup/output_folders.py`).
"""

import msgspec

from peerdisco.messages import JobSpec
from peerdisco.node.coordination.catalog.fence import Fence
from peerdisco.node.coordination.catalog.job_records import JobRecords
from peerdisco.node.coordination.ports import Ports
from peerdisco.node.coordination.state.record_messages import JobRecord, Keeper
from peerdisco.node.coordination.state.results import compute_resume_deadline
from peerdisco.node.coordination.state.state import JobState
from peerdisco.node.coordination.state.status_messages import JobStatus
from peerdisco.node.coordination.state.task_keys import list_finished_tasks
from peerdisco.node.output_cache.names import resume_tag
from peerdisco.node.runner.paths import job_of, split_segment_url
from peerdisco.spec.messages.task_messages import StoredTask
from peerdisco.spec.writing.written_output import is_writing, resumed_writers
from peerdisco_common.urls import SEGMENT
from peerdisco_dht.pacing import in_steps


class FinishedWork:
    """Saves, finds and deletes the finished tasks that a resuming job can reuse.

    Methods raise storage errors.
    """

    def __init__(self, ports: Ports, job_records: JobRecords) -> None:
        self._ports = ports
        self._job_records = job_records

    async def keep(self, state: JobState, fence: Fence) -> None:
        """Save an ended job's finished tasks, so that another job can reuse them. Idempotent.

        The job's results must already be stored as blobs.
        """
        spec = state.submitted_spec
        finished = list_finished_tasks(state)
        keepers: dict[str, dict[Keeper, None]] = {}
        for stage in range(len(spec.stages)):
            entries = await self._read_inherited(spec, stage)
            inherited = dict.fromkeys(entries)
            async for task in in_steps(finished[stage] if stage < len(finished) else ()):
                entries[task.key] = task
                inherited.pop(task.key, None)
            if entries:
                await self._ports.entries.keep(spec, stage, list(entries.values()), fence.op_id())
            keeper = Keeper(resume_tag(spec.name, stage), compute_resume_deadline(state))
            async for task in in_steps(list(entries.values())):
                if holder := _find_segment_owner(task):
                    keepers.setdefault(holder, {})[keeper] = None
            for writer in resumed_writers(spec) if inherited and is_writing(spec, stage) else ():
                keepers.setdefault(writer, {})[keeper] = None
        for job, job_keepers in keepers.items():
            await self._job_records.add_keepers(job, tuple(job_keepers))

    async def _read_inherited(self, spec: JobSpec, stage: int) -> dict[bytes, StoredTask]:
        """Return the finished tasks that were saved by the earlier job which `spec` resumes.

        The new job saves them again beside its own tasks, so that no work is lost if it fails too.
        """
        if spec.reuse is None or not spec.reuse.resumes or stage >= spec.reuse.resumed_stages:
            return {}
        found = await self._ports.entries.read(resume_tag(spec.reuse.resumes, stage))
        return {key: _set_producer(task, spec.reuse.resumes) for key, task in found.items()}

    async def stages(self, job: JobStatus) -> list[str]:
        """Return the names of the stages whose finished tasks a job has saved for resuming."""
        stages = enumerate(job.stages if job.resumable_until else ())
        exists = self._ports.tags.exists
        return [
            stage.name for number, stage in stages if await exists(resume_tag(job.name, number))
        ]

    async def drop(self, job: JobStatus) -> None:
        """Delete the finished tasks that a job has saved for resuming. This is idempotent."""
        for stage in range(len(job.stages) if job.resumable_until else 0):
            await self._ports.entries.drop(resume_tag(job.name, stage))

    async def needed_until(self, record: JobRecord) -> float:
        """Return the wall time until which a job's intermediate outputs must be kept, or 0.

        They are needed as long as tasks that were saved for resuming refer to them.
        """
        for keeper in sorted(record.keepers, key=lambda keeper: -keeper.until):
            if keeper.until > self._ports.wall_time() and await self._ports.tags.exists(keeper.tag):
                return keeper.until
        return 0.0


def _set_producer(stored: StoredTask, job: str) -> StoredTask:
    outcome = msgspec.structs.replace(stored.outcome, made_by=stored.outcome.made_by or job)
    return msgspec.structs.replace(stored, outcome=outcome)


def _find_segment_owner(stored: StoredTask) -> str:
    """Return the name of the job in whose directory a saved task's outputs are stored.

    Returns "" if the outputs are blobs.
    """
    url = next(
        (output.url for output in stored.outcome.outputs if output.url.startswith(SEGMENT)), ""
    )
    return job_of(split_segment_url(url)[1].split("/")[1]) if url else ""
