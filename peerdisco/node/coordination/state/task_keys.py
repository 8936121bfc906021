"""The *key* of a task: a hash of its inputs, by which its outputs are stored and found again. Pure.

Inputs count by their content and names, and never by the numbers of tasks, which shift when an
input is added. Tasks with equal inputs are counted, so that each has outputs of its own: they may
draw random samples. What a job does with its inputs is not in the key: the tag that holds an entry
stands for that (`peerdisco/node/output_cache/`). Next: `scheduling/reuse.py`.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress

from blake3 import blake3

from peerdisco.messages import WHOLE, Finished, Input, StoredTask
from peerdisco.node.coordination.state.contributions import contributions_before
from peerdisco.node.coordination.state.kept_outputs import output_address
from peerdisco.node.coordination.state.state import JobState
from peerdisco.node.coordination.state.tasks import READING_ALL, JobTask, TaskKey
from peerdisco.spec.counters import named, unpacked
from peerdisco.spec.output_index import NO_OUTPUTS
from peerdisco.spec.wire_versions import Feature, outputs_wire, supports
from peerdisco_common.codec import encode
from peerdisco_common.urls import JOB

KEY_BYTES = 16


def key_of(state: JobState, task: TaskKey) -> bytes:
    """The key of a task, by the versions of the outputs that it reads or has read."""
    stage, known = task[0], state.task(task)
    reads = (_reads(state, task), _equal_before(state, task)) if _has_own(state, task) else None
    assert state.spec is not None
    wire = outputs_wire(state.spec.wire, state.wire)
    layout = (
        wire,
        state.partitions,
        state.sampling.ranges,
        state.sample_keys,
        state.is_final(stage),
    )
    of_scans, of_others = _common_inputs(state, stage)
    common = of_scans if known.is_scan else of_others
    parts = layout, state.grouping(stage), known.label_range, common, reads
    return blake3(encode(parts if known.share == WHOLE else (parts, known.share))).digest(KEY_BYTES)


def has_keys(state: JobState, stage: int) -> bool:
    """Whether the tasks of a stage can be reused at all."""
    if state.spec is None or not supports(state.wire, Feature.REUSE) or state.items is not None:
        return False
    return stage != state.commit.stage


def finished_tasks(state: JobState) -> list[Iterator[StoredTask]]:
    """For each stage of a job that has ended, the tasks that another job may take over."""
    stages: list[Iterator[StoredTask]] = []
    for number, stage in enumerate(state.stages):
        if stage.is_outdated or not has_keys(state, number):
            break
        stages.append(_finished(state, number))
    return stages


def _finished(state: JobState, stage: int) -> Iterator[StoredTask]:
    for number, task in enumerate(state.stages[stage].tasks):
        if task.done and task.available and task.holder:  # a task that was given up has no holder
            key = key_of(state, (stage, number))
            outcome = _outcome(task, state.stages[stage].counter_names)
            yield StoredTask(key, outcome, state.ended_at, node=task.holder)


def _has_own(state: JobState, task: TaskKey) -> bool:
    """Whether a task has its own inputs, and not some labels of all outputs."""
    return state.reads_job_inputs(task) or state.grouping(task[0]) not in READING_ALL


def _reads(state: JobState, task: TaskKey) -> bytes:
    """A hash of a task's own inputs."""
    known = state.task(task)
    if state.reads_job_inputs(task):
        assert state.inputs is not None
        reads = [_identity(state.inputs[number]) for number in known.input_numbers]
    else:
        producers = state.stages[task[0] - 1].tasks
        reads = [(producers[number].digest, label) for number, label in known.sources]
    return blake3(encode(reads)).digest(KEY_BYTES)


def _equal_before(state: JobState, task: TaskKey) -> int:
    """How many earlier tasks of the stage have the same inputs. Each is hashed only once."""
    stage, number = task
    counts, ranks = state.cached.equal_tasks.setdefault(stage, ({}, []))
    while len(ranks) <= number:
        reads = _reads(state, (stage, len(ranks)))
        ranks.append(counts.get(reads, 0))
        counts[reads] = ranks[-1] + 1
    return ranks[number]


def _identity(one: Input) -> object:
    """What identifies an input in a key. A kept output counts by its digest, not by its job."""
    source: object = one.urls
    if one.urls and one.urls[0].startswith(JOB):
        with suppress(ValueError):  # the task reports an invalid URL
            address = output_address(one.urls[0])
            source = (address.digest, address.label, address.file) if address.digest else source
    return source, one.label, one.origin, one.name, one.split


def _common_inputs(state: JobState, stage: int) -> tuple[bytes, bytes]:
    """Hashes of what all tasks of a stage may read: one for its scan tasks, one for the others.

    That is findings and side results, and for the others perhaps all outputs of the stage before.
    """
    if stage not in state.cached.common_inputs:
        putters = (state.task(key) for key in sorted(state.with_side_results) if key[0] < stage)
        put = [task.side_results.url for task in putters if task.side_results]
        if supports(state.wire, Feature.DATASETS):  # so that a further task may put the same
            put = list(dict.fromkeys(reversed(put)))
        outputs: list[str] = []
        if stage and state.grouping(stage) in READING_ALL:
            before = state.stages[stage - 1]
            digests = (before.tasks[number].digest for number in before.numbers)
            outputs += (digest for digest in digests if digest != NO_OUTPUTS)
        told = list(_told(state, stage))
        state.cached.common_inputs[stage] = _hashed([*put, *told]), _hashed([*put, *outputs, *told])
    return state.cached.common_inputs[stage]


def _told(state: JobState, stage: int) -> Iterator[str]:
    """The versions of what assignments tell a stage's tasks. Equal contributions all count."""
    if findings := state.findings_for(stage):
        yield blake3(encode(findings)).hexdigest()
    if stage and state.stages[stage].findings:  # an earlier stage may have found the same
        yield "repeated"
    for name, one in sorted(contributions_before(state, stage).items()):
        yield f"{name}={one.total},{one.version}"


def _hashed(versions: list[str]) -> bytes:
    return blake3(" ".join(versions).encode()).digest()


def _outcome(task: JobTask, counter_names: tuple[str, ...]) -> Finished:
    return Finished(
        task.outputs,
        task.records_in,
        task.records_out,
        side_results=task.side_results,
        bytes_in=task.bytes_in,
        digest=task.digest,
        stamp=task.stamp,
        made_by=task.made_by,
        counters=named(counter_names, unpacked(task.counters)),
        findings=task.findings,
    )
