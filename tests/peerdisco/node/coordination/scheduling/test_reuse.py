"""Which stored outputs a coordinator gives to attempts, and what it tells of them."""

import pytest
from msgspec.structs import replace

from peerdisco.messages import WIRE, Input, JobSpec, Recipe, Reuse, RunOptions, Split
from peerdisco.node.coordination.scheduling.config import CoordinationConfig
from peerdisco.node.coordination.scheduling.core import CoordinatorCore
from peerdisco.node.coordination.state.log_events import JobPhase
from peerdisco.node.coordination.state.messages import Heartbeat, TaskReport
from peerdisco.node.coordination.state.state import JobState
from peerdisco.node.coordination.state.task_keys import list_finished_tasks
from peerdisco.node.coordination.state.transitions.apply import apply
from peerdisco.spec.messages.stage_messages import Grouping, StageSpec
from peerdisco.spec.messages.task_messages import (
    ErrorKind,
    Failed,
    Finished,
    Output,
    SideResults,
    StoredTask,
    TaskError,
)

pytestmark = pytest.mark.ci

STAGES = (StageSpec("map", Grouping.SPLIT), StageSpec("reduce", Grouping.GROUP_LABEL))
CACHED = Reuse((Recipe("a1"), Recipe("b2")), 60.0)
RESUMED = Reuse(resumes="old", resumed_stages=2)
A, B, C = (Input((f"raw://{text}",)) for text in "abc")


class Run:
    """A job on one node, whose tasks write a digest that follows from their inputs."""

    def __init__(self, inputs, reuse=CACHED, *, cached=({}, {}), resumed=(), on=WIRE, **fields):
        self.state, self.number, self.given = JobState(), 0, []
        spec = replace(JobSpec("new", "me", STAGES, (), 1, "3.11", reuse=reuse), **fields)
        self.core = CoordinatorCore("new", JobState(), lambda _: (), CoordinationConfig(), 0.0)
        self.core.start(spec, "b3-pack", 1.0, wire=on)
        self.core.inputs.append(inputs, (), 1.0, is_last=True)
        if reuse is not None and cached is not None:
            self.core.reusable.set_entries(cached, resumed)
        self.made = [{}, {}]

    def beat(self, reports=()):
        self.number += 1
        request = Heartbeat("new", "s", self.number, 9, (), tuple(reports), self.core.draft.wire)
        self.core.queue_heartbeat("n0", request, 0.0)
        turn = self.core.turn(["n0"], 0.0, 1.0)
        for event in turn.events:
            apply(self.state, event)
        self.given += turn.responses[0].response.assignments
        return turn.responses[0].response.assignments

    def to_end(self, change=lambda _, outcome: outcome):
        given = self.beat()
        while given:
            outcomes = {one: change(one, self.outcome(one)) for one in given}
            for one, outcome in outcomes.items():
                if one.cache and not one.stored:
                    self.made[one.stage][one.cache.key] = StoredTask(one.cache.key, outcome, 1.0)
            given = self.beat(TaskReport(one.attempt, outcome) for one, outcome in outcomes.items())
        return self

    def outcome(self, given):
        if given.stored:
            return replace(given.stored.outcome, made_by="old")
        url = "blob:result" if given.final else f"segment://n0/{given.attempt}/0"
        return Finished(
            (Output(0, url, 1, 1),), digest="" if given.final else given.inputs[0].urls[0]
        )

    @property
    def reused(self):
        return [[bool(one.stored) for one in self.given if one.stage == n] for n in (0, 1)]

    @property
    def kept(self):
        return [{one.key: one for one in stage} for stage in list_finished_tasks(self.state)]


@pytest.fixture(scope="module")
def cache():
    return Run([A, B]).to_end().made


def test_no_task_begins_before_the_entries_are_read():
    run = Run([A], cached=None)
    assert not run.beat()
    run.core.reusable.set_entries((), ())
    assert run.beat()


def test_the_same_inputs_reuse_every_task(cache):
    assert Run([A, B], cached=cache).to_end().reused == [[True, True], [True]]


def test_an_input_is_found_at_any_place_and_a_new_one_reaches_the_reduce(cache):
    run = Run([C, A, B], cached=cache).to_end()
    assert run.reused == [[False, True, True], [False]]
    told = [event.message for event in run.state.history.events]
    assert told[-2] == "Tasks: map 2 reused, 1 run; reduce 0 reused, 1 run"


@pytest.mark.parametrize("inputs", [[A], [B, A]])
def test_a_reduce_runs_again_when_inputs_are_gone_or_in_another_order(cache, inputs):
    assert Run(inputs, cached=cache).to_end().reused[1] == [False]


@pytest.mark.parametrize("change", [{"origin": "x.txt"}, {"name": "left"}, {"split": Split(2)}])
def test_a_renamed_or_split_input_is_not_reused(cache, change):
    assert Run([replace(A, **change)], cached=cache).to_end().reused[0] == [False]


def test_other_partitions_reuse_nothing(cache):
    assert Run([A, B], cached=cache, partitions=2).to_end().reused == [[False, False], [False]]


def test_a_map_that_was_computed_again_and_differs_makes_the_reduce_run(cache):
    def differ(given, outcome):
        return replace(outcome, digest="other") if given.task and not given.stage else outcome

    assert Run([A, B], cached=cache).to_end(differ).reused[1] == [False]


def test_other_side_results_make_later_stages_run(cache):
    def put(given, outcome):
        side = None if given.stage else SideResults("blob:side", 1, ("key",))
        return replace(outcome, side_results=side)

    assert Run([A, B], cached=cache).to_end(put).reused[1] == [False]


def fail_b(given, outcome):
    is_bad = given.inputs[0].urls == B.urls
    return Failed(TaskError(ErrorKind.USER, "bad record")) if is_bad else outcome


def test_a_failed_job_keeps_what_it_has_finished():
    old = Run([A, B, C], None, options=RunOptions(retries=0)).to_end(fail_b)
    assert old.state.phase is JobPhase.DEAD
    assert Run([A, B, C], RESUMED, cached=(), resumed=old.kept).to_end().reused[0] == [
        True,
        False,
        True,
    ]


@pytest.mark.parametrize(("needs", "is_kept"), [(1, True), (5, False)])
def test_tasks_from_0_4_0_are_reused_unless_the_job_needs_a_newer_wire_version(needs, is_kept):
    before = Run([A], None, on=4).to_end().kept
    after = Run([A], RESUMED, cached=(), resumed=before, wire=needs).to_end()
    assert [[is_kept]] * 2 == after.reused


def test_an_input_that_was_skipped_is_not_done():
    options = RunOptions(retries=0, max_failed_inputs=0.9)
    old = Run([A, B], None, options=options).to_end(fail_b)
    assert old.state.phase is JobPhase.READY
    assert Run([A, B], RESUMED, cached=(), resumed=old.kept).to_end().reused == [
        [True, False],
        [False],
    ]


def test_a_resumed_task_also_gets_a_cache_key_in_case_it_must_run():
    old = Run([A], None).to_end()
    both = replace(CACHED, resumes="old", resumed_stages=1)
    run = Run([A, B], both, resumed=old.kept[:1]).to_end()
    assert [(bool(one.stored), bool(one.cache)) for one in run.given[:2]] == [
        (True, True),
        (False, True),
    ]
