"""Snapshots of a large job's tasks, block by block."""

import random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from peerdisco.messages import Input, JobSpec
from peerdisco.node.coordination.state import task_blocks as subject
from peerdisco.node.coordination.state.log_events import (
    Assigned,
    AttemptEnded,
    InputsListed,
    JobSubmitted,
    NodeLost,
    StageOpened,
)
from peerdisco.node.coordination.state.snapshots import (
    JobSnapshot,
    encode_snapshot,
    stream_snapshot,
)
from peerdisco.node.coordination.state.state import JobState
from peerdisco.node.coordination.state.transitions.apply import apply
from peerdisco.spec.messages.stage_messages import Grouping, StageSpec
from peerdisco.spec.messages.task_messages import Finished, Output
from peerdisco_common.codec import decode, encode
from tests.peerdisco.node.coordination.state.copies import copy_state

STAGES = (StageSpec("map", Grouping.SPLIT), StageSpec("reduce", Grouping.GROUP_LABEL))


def begun(counts=()):
    state = JobState()
    apply(state, JobSubmitted(JobSpec("j", "me", STAGES, (), 1, "3.11"), "pack", 0.0, 2))
    for place, count in enumerate(counts):
        extend(state, count, is_first=place == 0)
    return state


def extend(state, count, *, is_first=False, is_last=False):
    inputs = tuple(Input((f"raw://{number}",)) for number in range(count))
    apply(state, InputsListed(encode(inputs), count, (), is_first, is_last, 0.0))


def run(state, task, node="a"):
    number = state.attempts_given + 1
    apply(state, Assigned(0, task, number, node, 0.0))
    output = Output(0, f"segment://{node}/{task}", 1, 1)
    apply(state, AttemptEnded(number, Finished((output,)), 0.0))


@given(seed=st.integers(0, 2**32))
def test_snapshots_restore_a_job_whose_tasks_ran_while_its_inputs_were_listed(seed):
    rng = random.Random(seed)
    state = begun([rng.randrange(1, 250)])
    apply(state, StageOpened(0, 0.0))
    begun_snapshots = []
    for _ in range(rng.randrange(300)):
        what = rng.random()
        if what < 0.9:
            run(state, rng.randrange(len(state.stages[0].tasks)), rng.choice("ab"))
        elif what < 0.95:
            extend(state, rng.randrange(150))
        elif what < 0.97:
            apply(state, NodeLost(rng.choice("ab"), 0.0))
        else:
            begun_snapshots.append((encode_snapshot(state), stream_snapshot(state)))
    for whole, pieces in begun_snapshots:
        assert whole == b"".join(pieces) == encode(decode(whole, JobSnapshot))
    restored = copy_state(state)
    assert restored.stages == state.stages
    assert list(restored.inputs) == list(state.inputs)
    assert encode_snapshot(restored) == encode_snapshot(state)


@pytest.mark.ci
def test_a_snapshot_encodes_no_task_that_never_ran_or_finished_with_its_block(monkeypatch):
    """Regression: one of 100,000 tasks held its node's event loop for 2.5 s."""
    state = begun([1000])
    apply(state, StageOpened(0, 0.0))
    for task in range(250):
        run(state, task)
    encoded = []
    monkeypatch.setattr(subject, "_encode_block", lambda _, start: encoded.append(start) or b"")
    pieces = stream_snapshot(state)
    assert [] == encoded
    list(pieces)
    assert [200] == encoded, "the block in use"
