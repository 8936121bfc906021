"""Computes a task's cache *key*: the hash of its inputs under which its outputs are stored.

Inputs are identified by their content and names. Task numbers are never used, because they shift
when an input is added. Tasks with identical inputs are numbered so that each has its own outputs,
because they may draw random samples.

The key does not cover the job's code. That is identified by the tag in which the entry is stored
(`peerdisco/node/output_cache/`). `scheduling/reuse.py` uses the keys. This module is pure.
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
    """Return a task's cache key, which depends on the current versions of its inputs."""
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
    """Return True if the tasks of a stage have cache keys, and so can be reused."""
    if state.spec is None or not supports(state.wire, Feature.REUSE) or state.items is not None:
        return False
    return stage != state.commit.stage


def finished_tasks(state: JobState) -> list[Iterator[StoredTask]]:
    """Return, for each stage of an ended job, the tasks that a resuming job may reuse."""
    stages: list[Iterator[StoredTask]] = []
    for number, stage in enumerate(state.stages):
        if stage.is_outdated or not has_keys(state, number):
            break
        stages.append(_finished(state, number))
    return stages


def _finished(state: JobState, stage: int) -> Iterator[StoredTask]:
    for number, task in enumerate(state.stages[stage].tasks):
        if task.done and task.available and task.holder:  # A skipped task has no holder.
            key = key_of(state, (stage, number))
            outcome = _outcome(task, state.stages[stage].counter_names)
            yield StoredTask(key, outcome, state.ended_at, node=task.holder)


def _has_own(state: JobState, task: TaskKey) -> bool:
    """Return True if a task has its own list of inputs, instead of reading from all producers."""
    return state.reads_job_inputs(task) or state.grouping(task[0]) not in READING_ALL


def _reads(state: JobState, task: TaskKey) -> bytes:
    """Return a hash of a task's own list of inputs."""
    known = state.task(task)
    if state.reads_job_inputs(task):
        assert state.inputs is not None
        reads = [_identity(state.inputs[number]) for number in known.input_numbers]
    else:
        producers = state.stages[task[0] - 1].tasks
        reads = [(producers[number].digest, label) for number, label in known.sources]
    return blake3(encode(reads)).digest(KEY_BYTES)


def _equal_before(state: JobState, task: TaskKey) -> int:
    """Return how many earlier tasks of the stage have the same inputs as this task.

    The counts are cached, so that each task is hashed only once.
    """
    stage, number = task
    counts, ranks = state.cached.equal_tasks.setdefault(stage, ({}, []))
    while len(ranks) <= number:
        reads = _reads(state, (stage, len(ranks)))
        ranks.append(counts.get(reads, 0))
        counts[reads] = ranks[-1] + 1
    return ranks[number]


def _identity(one: Input) -> object:
    """Return the value that identifies an input in a cache key.

    Another job's output is identified by its digest, so that the key does not depend on which job
    produced it.
    """
    source: object = one.urls
    if one.urls and one.urls[0].startswith(JOB):
        with suppress(ValueError):  # the task reports an invalid URL
            address = output_address(one.urls[0])
            source = (address.digest, address.label, address.file) if address.digest else source
    return source, one.label, one.origin, one.name, one.split


def _common_inputs(state: JobState, stage: int) -> tuple[bytes, bytes]:
    """Return hashes of the inputs that a stage's tasks share: (for scan tasks, for the others).

    Both cover schema updates and earlier side results. The second also covers all outputs of the
    previous stage, if the grouping reads from all of them.
    """
    if stage not in state.cached.common_inputs:
        putters = (state.task(key) for key in sorted(state.with_side_results) if key[0] < stage)
        put = [task.side_results.url for task in putters if task.side_results]
        # Drop duplicates, so that another task may store the same side results without a miss.
        if supports(state.wire, Feature.DATASETS):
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
    """Yield the versions of the schema updates and contributions that a stage's tasks receive.

    Unlike other side results, equal contributions are all counted.
    """
    if findings := state.findings_for(stage):
        yield blake3(encode(findings)).hexdigest()
    # An earlier stage may have reported the same updates, in which case the hash above does not
    # distinguish this stage's two rounds.
    if stage and state.stages[stage].findings:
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
