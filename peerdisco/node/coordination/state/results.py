"""Lists a job's results, and the outputs that remain available to other jobs.

Other jobs can use a job's intermediate outputs in three ways. They can read temporary results, read
the complete stages of a failed job, or resume a job that failed or was killed. This module is pure.
"""

from collections.abc import Sequence

from peerdisco.messages import LOGGED_BYTES_MAX
from peerdisco.node.coordination.state.kept_outputs import (
    KeptOutput,
    KeptOutputs,
    explain_end,
    output_urls,
)
from peerdisco.node.coordination.state.log_events import JobPhase
from peerdisco.node.coordination.state.state import JobState
from peerdisco.node.coordination.state.tasks import StageState
from peerdisco.spec.wire_versions import Feature, supports
from peerdisco.spec.writing.written_output import MANIFEST

LOGGING_TASKS_MAX = 16
"""Larger stages keep their results out of the log, or the coordinator would be a bottleneck."""


def list_results(state: JobState) -> tuple[tuple[str, ...], ...]:
    """Return the results of a complete job, each as a tuple of URLs."""
    assert state.complete
    if not state.stages:
        return tuple(job_input.urls for job_input in state.inputs or ())
    if state.items is not None:
        return state.items.list_results()
    last_stage = state.stages[-1]
    outputs = _list_outputs(last_stage, last_stage.numbers)
    if state.spec is not None and state.spec.temporary:
        urls = output_urls(state.spec.name, len(state.stages) - 1, outputs)
        return tuple((url,) for url in dict.fromkeys(urls))
    if state.commit.stage is not None:  # The other outputs are the written files.
        outputs = tuple(kept for kept in outputs if kept.output.label == MANIFEST)
    return tuple((kept.output.url,) for kept in outputs)


def compute_logged_bytes_max(state: JobState, stage: int) -> int:
    """Return how many bytes of results each task of a stage may store directly in the Raft log."""
    # The commit stage reads these results at once, so they must already be blobs.
    if state.commit.is_directly_after(stage):
        return 0
    tasks = len(state.stages[stage].tasks)
    is_small = not state.stages[stage].is_growing and tasks <= LOGGING_TASKS_MAX
    can_log = is_small and state.is_final(stage) and supports(state.wire, Feature.SMALL_JOBS)
    return LOGGED_BYTES_MAX // tasks if can_log else 0


def has_kept_stages(state: JobState) -> bool:
    """Return True if a failed job keeps the outputs of its complete stages readable.

    They stay readable for `keep_s` seconds.
    """
    if state.phase is not JobPhase.DEAD or state.spec is None or state.sampling.is_active:
        return False
    return state.spec.keep_s > 0 and any(stage.complete and stage.tasks for stage in state.stages)


def compute_resume_deadline(state: JobState) -> float:
    """Return the wall time until which another job can resume this job, or 0 if none can."""
    spec = state.spec
    has_failed = state.phase in (JobPhase.DEAD, JobPhase.KILLED)
    if not has_failed or not supports(state.wire, Feature.REUSE):
        return 0.0
    if spec is None or not spec.resumable_s or spec.blocks is not None:
        return 0.0
    has_inherited_work = spec.reuse is not None and spec.reuse.resumed_stages > 0
    tasks = (task for stage in state.stages if stage.done for task in stage.tasks)
    if has_inherited_work or any(task.done and task.available and task.holder for task in tasks):
        return state.ended_at + spec.resumable_s
    return 0.0


def can_recompute_for_readers(state: JobState, stage: int) -> bool:
    """Return True if a stage's lost outputs may be recomputed for a client or another job.

    This is refused for earlier stages once the job's temporary results are ready. Running such a
    stage again could produce different outputs, and so change results that were already read.
    """
    if _precedes_ready_results(state, stage) or state.commit.has_begun(state.stages):
        return False
    return supports(state.wire, Feature.CHECKSUMS) and not state.ended


def list_kept_outputs(state: JobState, stage: int, tasks: Sequence[int]) -> KeptOutputs:
    """Return the readable outputs of the given tasks of a stage.

    If `tasks` is empty, the outputs of the whole stage are returned, all from the same version of
    its inputs. Lost outputs are then included, because the job recomputes them when they are read.
    """
    reason = _explain_no_recomputation(state, stage)
    # The outputs of a sampling run, or of a round that found schema updates, will be discarded.
    has_findings = any(earlier.has_findings for earlier in state.stages[: stage + 1])
    if not 0 <= stage < len(state.stages) or state.sampling.is_active or has_findings:
        return KeptOutputs(outputs=(), complete=False, ended_by=reason)
    stage_state = state.stages[stage]
    if tasks:
        requested = [number for number in tasks if state.has_task(stage, number)]
    else:
        requested = [] if stage_state.is_outdated else list(stage_state.numbers)
    includes_lost = not tasks and can_recompute_for_readers(state, stage)
    listed = [
        number
        for number in requested
        if stage_state.tasks[number].done and (includes_lost or stage_state.tasks[number].available)
    ]
    return KeptOutputs(
        outputs=_list_outputs(stage_state, listed),
        complete=len(listed) == len(requested) and (bool(tasks) or stage_state.complete),
        ended_by=reason,
        is_unfinished=not stage_state.complete,
    )


def _precedes_ready_results(state: JobState, stage: int) -> bool:
    return state.keeps_results and stage < len(state.stages) - 1


def _explain_no_recomputation(state: JobState, stage: int) -> str:
    """Return the reason why a stage's lost outputs are not recomputed, or "" if there is none.

    The reason is either that the job has ended, or that its results are already ready.
    """
    if _precedes_ready_results(state, stage):
        return "that could change its results, which are ready"
    return explain_end(state.error) if state.ended else ""


def _list_outputs(stage: StageState, numbers: Sequence[int]) -> tuple[KeptOutput, ...]:
    outputs: list[KeptOutput] = []
    for number in numbers:
        task = stage.tasks[number]
        outputs += (KeptOutput(number, task.holder, output, task.digest) for output in task.outputs)
    return tuple(outputs)
