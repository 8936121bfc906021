"""Who gets what: locality, patience, other nodes, backups."""

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from peerdisco.messages import Input, JobSpec
from peerdisco.node.coordination.scheduling.config import SchedulerConfig
from peerdisco.node.coordination.scheduling.decisions import Choice
from peerdisco.node.coordination.scheduling.scheduler import Scheduler
from peerdisco.node.coordination.state.log_events import (
    Assigned,
    AttemptEnded,
    AttemptLost,
    InputsResolved,
    JobSubmitted,
    NodeLost,
    StageOpened,
)
from peerdisco.node.coordination.state.state import JobState
from peerdisco.node.coordination.state.transitions.apply import apply
from peerdisco.spec.messages.stage_messages import Grouping, StageSpec
from peerdisco.spec.messages.task_messages import (
    RECOMPUTING,
    ErrorKind,
    Failed,
    Finished,
    Output,
    TaskError,
)

pytestmark = pytest.mark.quick

CONFIG = SchedulerConfig()
ALIVE = ["a", "b", "c"]


def homes_of(item):
    return item.urls[0].removeprefix("blob:").split(",")


def job(homes, **options):
    """A running map stage with one task for each list of home nodes."""
    inputs = tuple(Input((f"blob:{','.join(nodes)}",), size=10) for nodes in homes)
    spec = JobSpec("j", "me", (StageSpec("map", Grouping.SPLIT),), (), 0, "3.11")
    spec = replace(spec, options=replace(spec.options, **options))
    state = JobState()
    apply(state, JobSubmitted(spec, "pack", 0.0))
    apply(state, InputsResolved(inputs, tuple("" for _ in inputs), 0.0))
    apply(state, StageOpened(0, 0.0))
    scheduler = Scheduler(CONFIG, homes_of)
    return state, scheduler


def assign(state, scheduler, task, node, now):
    number = state.attempts_given + 1
    apply(state, Assigned(0, task, number, node, now))
    scheduler.speculator.start_timing(number, now)
    return number


def fail(state, number, kind):
    apply(state, AttemptEnded(number, Failed(TaskError(kind, f"boom {number}")), 0.0))


def test_a_node_gets_the_task_whose_input_it_holds():
    state, scheduler = job([["a"], ["b"], ["c"]])
    for number, node in enumerate(ALIVE):
        assert scheduler.choose(state, node, eligible_nodes=ALIVE, now=0.0) == Choice((0, number))


def test_work_for_another_node_is_given_away_only_after_a_delay():
    state, scheduler = job([["a"]])
    due = CONFIG.locality_delay_s
    assert scheduler.choose(state, "b", eligible_nodes=ALIVE, now=0.0) == Choice(again_at=due)
    assert scheduler.choose(state, "b", eligible_nodes=ALIVE, now=due) == Choice((0, 0))


def test_nobody_waits_for_a_node_that_is_not_alive():
    state, scheduler = job([["dead"]])
    assert scheduler.choose(state, "b", eligible_nodes=ALIVE, now=0.0) == Choice((0, 0))


def test_a_failed_task_goes_to_another_node():
    state, scheduler = job([["a", "b", "c"]])
    fail(state, assign(state, scheduler, 0, "a", 0.0), ErrorKind.USER)
    due = 1.0 + CONFIG.retry_elsewhere_s
    paused_until = scheduler.choose(state, "a", eligible_nodes=ALIVE, now=1.0).again_at
    assert scheduler.choose(state, "a", eligible_nodes=ALIVE, now=paused_until) == Choice(
        again_at=due
    )
    later = 1.0 + CONFIG.user_pause_s
    assert scheduler.choose(state, "b", eligible_nodes=ALIVE, now=later) == Choice((0, 0))


@pytest.mark.parametrize("kind", [ErrorKind.NODE, ErrorKind.WORKER_LOST])
def test_one_broken_node_does_not_end_a_job_while_all_others_are_busy(kind):
    """Regression: the node, always free, took the same task until it had failed too often."""
    state, scheduler = job([["a", "b", "c"]])
    now = 0.0
    while now < 300.0:
        choice = scheduler.choose(state, "a", eligible_nodes=ALIVE, now=now)
        if choice.task is None:
            assert choice.again_at is not None
            now = choice.again_at
        else:
            fail(state, assign(state, scheduler, 0, "a", now), kind)
    assert state.fatal_error is None
    assert scheduler.choose(state, "b", eligible_nodes=ALIVE, now=now).task == (0, 0)


def test_a_failed_task_returns_to_its_node_when_there_is_no_other():
    state, scheduler = job([["a"]])
    fail(state, assign(state, scheduler, 0, "a", 0.0), ErrorKind.USER)
    due = 1.0 + CONFIG.user_pause_s
    assert scheduler.choose(state, "a", eligible_nodes=["a"], now=1.0) == Choice(again_at=due)
    assert scheduler.choose(state, "a", eligible_nodes=["a"], now=due) == Choice((0, 0))


def test_failures_that_are_not_the_users_are_retried_with_growing_pauses():
    state, scheduler = job([["a"]])
    for count in range(3):
        fail(state, assign(state, scheduler, 0, "a", 0.0), ErrorKind.NODE)
        due = 10.0 * count + CONFIG.retry_pause_s * 2**count
        choice = scheduler.choose(state, "a", eligible_nodes=["a"], now=10.0 * count)
        assert choice == Choice(again_at=due)
        assert scheduler.choose(state, "a", eligible_nodes=["a"], now=due) == Choice((0, 0))


def test_an_attempt_that_vanished_is_repeated_at_once():
    state, scheduler = job([["a"]])
    for count in range(4):
        apply(state, AttemptLost(assign(state, scheduler, 0, "a", 0.0), "vanished", 0.0))
        now = 10.0 * count
        assert scheduler.choose(state, "a", eligible_nodes=["a"], now=now) == Choice((0, 0))


def test_a_task_whose_inputs_are_out_of_reach_is_repeated_with_growing_pauses():
    """Regression: a job failed within seconds when its inputs were unreachable for ten."""
    state, scheduler = reduces(Grouping.GROUP_LABEL, {"a": {0: 1}})
    state.idle[1].remove(0)
    state.idle[1].put_back(0)
    for count in range(1, 9):
        state.stages[1].tasks[0] = replace(state.task((1, 0)), starved=count)
        now = 10.0 * count
        pause = min(CONFIG.retry_pause_s * 2 ** (count - 2), CONFIG.starved_pause_max_s)
        due = now + pause * (count > 1)
        if count > 1:
            assert scheduler.choose(state, "a", eligible_nodes=["a"], now=now) == Choice(
                again_at=due
            )
        assert scheduler.choose(state, "a", eligible_nodes=["a"], now=due) == Choice((1, 0))


def finish(state, scheduler, number, now):
    apply(state, AttemptEnded(number, Finished(()), now))
    scheduler.on_success(number, 0, now)


@pytest.mark.parametrize(
    ("limit", "failed", "chosen"), [(0, "ab", "c"), (10, "ab", "a"), (10, "aba", "c")]
)
def test_a_task_that_may_skip_its_row_returns_to_a_node_where_its_stage_works(
    limit, failed, chosen
):
    state, scheduler = job([ALIVE, ALIVE], max_bad_records=limit)
    finish(state, scheduler, assign(state, scheduler, 1, "a", 0.0), 0.0)
    for node in failed:
        fail(state, assign(state, scheduler, 0, node, 0.0), ErrorKind.WORKER_LOST)
    scheduler.choose(state, "b", eligible_nodes=ALIVE, now=0.0)
    now = CONFIG.retry_elsewhere_s / 2
    assert [chosen] == [
        node for node in ALIVE if scheduler.choose(state, node, eligible_nodes=ALIVE, now=now).task
    ]


def test_a_crashed_task_that_may_skip_its_row_gets_no_backup():
    state, scheduler = job([ALIVE, ALIVE], max_bad_records=10)
    finish(state, scheduler, assign(state, scheduler, 1, "a", 0.0), 1.0)
    fail(state, assign(state, scheduler, 0, "a", 0.0), ErrorKind.WORKER_LOST)
    assign(state, scheduler, 0, "b", 1.0)
    assert scheduler.choose(state, "c", eligible_nodes=ALIVE, now=1000.0).task is None


def test_a_straggler_gets_a_backup_on_another_node():
    state, scheduler = job([["a"], ["a"]])
    quick = assign(state, scheduler, 0, "a", 0.0)
    assign(state, scheduler, 1, "a", 0.0)
    finish(state, scheduler, quick, 3.0)
    assert scheduler.choose(state, "b", eligible_nodes=ALIVE, now=5.0) == Choice(again_at=6.0)
    assert scheduler.choose(state, "a", eligible_nodes=ALIVE, now=7.0).task is None
    assert scheduler.choose(state, "b", eligible_nodes=ALIVE, now=7.0) == Choice(
        (0, 1), is_speculative=True
    )


def test_a_task_whose_backup_hangs_too_gets_another_after_twice_the_delay():
    """Regression: two workers hung, and their job stood still for ever."""
    state, scheduler = job([["a"], ["a"]])
    quick = assign(state, scheduler, 0, "a", 0.0)
    assign(state, scheduler, 1, "a", 0.0)
    finish(state, scheduler, quick, 3.0)
    now, patience = 0.0, 6.0
    for copies in range(1, CONFIG.copies_max):
        node = f"n{copies}"
        now += patience
        assert scheduler.choose(state, "a", eligible_nodes=ALIVE, now=now).task is None
        assert scheduler.choose(state, node, eligible_nodes=ALIVE, now=now - 1) == Choice(
            again_at=now
        )
        assert scheduler.choose(state, node, eligible_nodes=ALIVE, now=now) == Choice(
            (0, 1), is_speculative=True
        )
        apply(state, Assigned(0, 1, copies + 2, node, now, backup=True))
        scheduler.speculator.start_timing(copies + 2, now)
        patience *= 2
    assert scheduler.choose(state, "c", eligible_nodes=ALIVE, now=9000.0) == Choice()


@pytest.mark.parametrize("slow", [200, 1000])
def test_the_work_of_choosing_a_backup_does_not_grow_with_the_slow_attempts(slow, monkeypatch):
    """Regression: thousands of slow tasks among quick ones stalled their coordinator."""
    state, scheduler = job([["a"]] * (slow + 1))
    finish(state, scheduler, assign(state, scheduler, 0, "a", 0.0), 0.1)
    for task in range(1, slow + 1):
        assign(state, scheduler, task, "a", 0.1)
    looked_at, look = [], JobState.task
    monkeypatch.setattr(JobState, "task", lambda *both: looked_at.append(both) or look(*both))
    now = 0.0
    for node in ("b", "c", "d"):
        now += 20.0
        copied = []
        while (choice := scheduler.choose(state, node, eligible_nodes=ALIVE, now=now)).task:
            copied.append(choice.task[1])
            assign(state, scheduler, choice.task[1], node, now)
        assert sorted(copied) == list(range(1, slow + 1))
        assert choice.again_at > now
    assert scheduler.choose(state, "e", eligible_nodes=ALIVE, now=9000.0).task is None
    assert len(looked_at) < 30 * 3 * slow


def test_a_task_that_hangs_on_every_node_is_tried_there_again():
    """Regression: with seed 259, a job of a small cluster stood still for ever."""
    state, scheduler = job([["a"], ["a"]])
    quick = assign(state, scheduler, 0, "a", 0.0)
    for node in ("a", "b"):
        assign(state, scheduler, 1, node, 0.0)
    assert scheduler.choose(state, "a", eligible_nodes=("a", "b"), now=9000.0) == Choice()
    finish(state, scheduler, quick, 3.0)
    due = 2 * CONFIG.hung_factor * 3.0
    assert scheduler.choose(state, "a", eligible_nodes=("a", "b"), now=due - 1) == Choice(
        again_at=due
    )
    assert scheduler.choose(state, "a", eligible_nodes=("a", "b"), now=due) == Choice(
        (0, 1), is_speculative=True
    )
    assert scheduler.choose(state, "a", eligible_nodes=("a", "b", "c"), now=due).task is None


def test_an_attempt_of_a_stage_of_unknown_pace_gets_a_backup_when_it_is_very_old():
    """Regression: a user's job stood still for ever when a worker hung and the leader changed."""
    state, scheduler = job([["a"], ["a"]])
    quick = assign(state, scheduler, 0, "a", 0.0)
    hanging = assign(state, scheduler, 1, "a", 0.0)
    finish(state, scheduler, quick, 3.0)
    successor = Scheduler(CONFIG, homes_of)
    successor.speculator.start_timing(hanging, 10.0)
    due = 10.0 + CONFIG.backup_blind_s
    assert successor.choose(state, "b", eligible_nodes=ALIVE, now=10.0) == Choice(again_at=due)
    assert successor.choose(state, "b", eligible_nodes=ALIVE, now=due) == Choice(
        (0, 1), is_speculative=True
    )


def test_a_slow_task_gets_a_backup_before_tasks_that_would_wait_for_it():
    """Regression: each of them took the free slot in turn, and left it for the backup again."""
    stages = (
        StageSpec("map", Grouping.SPLIT),
        StageSpec("reduce", Grouping.GROUP_LABEL, concurrent=True),
    )
    state, scheduler = JobState(), Scheduler(CONFIG, _ask_nobody)
    apply(state, JobSubmitted(JobSpec("j", "me", stages, (), 9, "3.11"), "pack", 0.0))
    apply(state, InputsResolved((Input(("raw://",)), Input(("raw://",))), ("", ""), 0.0))
    for stage in range(2):
        apply(state, StageOpened(stage, 0.0))
    assign(state, scheduler, 0, "a", 0.0)
    make(state, scheduler, 1, "b", {0: 1, 1: 1})
    assert scheduler.choose(state, "b", eligible_nodes=ALIVE, now=1.0) == Choice((1, 0))
    assert scheduler.choose(state, "b", eligible_nodes=ALIVE, now=9.0) == Choice(
        (0, 0), is_speculative=True
    )


def reduces(grouping, made):
    """A second stage, of what each node's map has made: bytes by label."""
    stages = (StageSpec("map", Grouping.SPLIT), StageSpec("reduce", grouping))
    inputs = tuple(Input(("raw://",)) for _ in made)
    state, scheduler = JobState(), Scheduler(CONFIG, _ask_nobody)
    apply(state, JobSubmitted(JobSpec("j", "me", stages, (), 9, "3.11"), "pack", 0.0))
    apply(state, InputsResolved(inputs, tuple("" for _ in inputs), 0.0))
    apply(state, StageOpened(0, 0.0))
    for number, node in enumerate(made):
        make(state, scheduler, number, node, made[node])
    apply(state, StageOpened(1, 1.0))
    return state, scheduler


def _ask_nobody(item):
    raise AssertionError("this takes a leader seconds for a million outputs")


def make(state, scheduler, task, node, sizes):
    number = assign(state, scheduler, task, node, 0.0)
    outputs = [Output(label, f"segment://{node}/{label}", size, 1) for label, size in sizes.items()]
    apply(state, AttemptEnded(number, Finished(tuple(outputs)), 1.0))
    scheduler.on_success(number, 0, 1.0)


def test_a_label_is_reduced_where_most_of_its_bytes_lie():
    """Regression: every output of every map was located for each node that held few of them."""
    made = {"a": {0: 10, 1: 100}, "b": {0: 100, 1: 60}, "c": {0: 1, 1: 1}}
    state, scheduler = reduces(Grouping.GROUP_LABEL, made)
    due = 1.0 + CONFIG.locality_delay_s
    assert scheduler.choose(state, "c", eligible_nodes=ALIVE, now=1.0) == Choice(again_at=due)
    assert scheduler.choose(state, "a", eligible_nodes=ALIVE, now=1.0) == Choice((1, 1))
    assert scheduler.choose(state, "b", eligible_nodes=ALIVE, now=1.0) == Choice((1, 0))
    assert scheduler.choose(state, "c", eligible_nodes=ALIVE, now=due) == Choice((1, 0))


@pytest.mark.parametrize("grouping", [Grouping.GROUP_LABEL, Grouping.GROUP_NODE_LABEL])
def test_a_task_with_more_input_than_others_may_take_longer_before_it_gets_a_backup(grouping):
    """Regression: the largest tasks of a stage were all run twice."""
    state, scheduler = reduces(grouping, {"a": {0: 100, 1: 100, 2: 1000}})
    for task in range(3):
        apply(state, Assigned(1, task, task + 2, "a", 1.0))
        scheduler.speculator.start_timing(task + 2, 1.0)
    apply(state, AttemptEnded(2, Finished((), bytes_in=100), 5.0))
    scheduler.on_success(2, 1, 5.0, 100)
    assert scheduler.choose(state, "b", eligible_nodes=ALIVE, now=10.0) == Choice(
        (1, 1), is_speculative=True
    )
    apply(state, AttemptEnded(3, Finished((), bytes_in=100), 10.0))
    assert scheduler.choose(state, "b", eligible_nodes=ALIVE, now=80.0) == Choice(again_at=81.0)
    assert scheduler.choose(state, "b", eligible_nodes=ALIVE, now=81.0) == Choice(
        (1, 2), is_speculative=True
    )


def test_group_node_tasks_run_on_the_node_that_holds_their_inputs():
    state, scheduler = reduces(Grouping.GROUP_NODE, {"b": {0: 1, 1: 1}, "a": {0: 1, 1: 1}})
    assert scheduler.choose(state, "b", eligible_nodes=ALIVE, now=1.0) == Choice((1, 1))
    assert scheduler.choose(state, "a", eligible_nodes=ALIVE, now=1.0) == Choice((1, 0))


def test_locality_follows_recomputed_outputs_to_their_new_node():
    state, scheduler = reduces(Grouping.GROUP_LABEL, {"a": {0: 1}})
    assert scheduler.choose(state, "a", eligible_nodes=ALIVE, now=1.0) == Choice((1, 0))
    apply(state, Assigned(1, 0, 2, "a", 1.0))
    apply(state, NodeLost("a", 2.0))
    make(state, scheduler, 0, "b", {0: 1})
    assert scheduler.choose(state, "a", eligible_nodes=ALIVE, now=3.0).task is None
    assert scheduler.choose(state, "b", eligible_nodes=ALIVE, now=3.0) == Choice((1, 0))


def test_there_is_nothing_to_do_before_the_first_stage():
    assert (
        Scheduler(CONFIG, _ask_nobody).choose(JobState(), "a", eligible_nodes=ALIVE, now=0.0)
        == Choice()
    )


def test_there_are_no_backups_while_anything_waits():
    state, scheduler = job([["a"], ["a"], ["b"]])
    quick = assign(state, scheduler, 0, "a", 0.0)
    assign(state, scheduler, 1, "a", 0.0)
    finish(state, scheduler, quick, 0.1)
    assert scheduler.choose(state, "c", eligible_nodes=ALIVE, now=50.0).task is None
    assert scheduler.choose(state, "c", eligible_nodes=ALIVE, now=51.0) == Choice((0, 2))


def test_a_task_whose_inputs_are_lost_gets_no_backup_until_they_are_back():
    """Regression: the backup read only the remaining inputs, so the result lacked records."""
    spec = JobSpec(
        "j",
        "me",
        (StageSpec("map", Grouping.SPLIT), StageSpec("reduce", Grouping.GROUP_ALL)),
        (),
        0,
        "3.11",
    )
    state, scheduler = JobState(), Scheduler(CONFIG, lambda item: ())
    apply(state, JobSubmitted(spec, "pack", 0.0))
    apply(state, InputsResolved((Input(("raw://1",)), Input(("raw://2",))), ("", ""), 0.0))
    apply(state, StageOpened(0, 0.0))
    for number, node in enumerate(("a", "b")):
        assign(state, scheduler, number, node, 0.0)
        output = Output(0, f"segment://{node}/segments/j/{number}.0/0", 10, 1)
        apply(state, AttemptEnded(number + 1, Finished((output,)), 1.0))
        scheduler.on_success(number + 1, 1, 1.0)
    apply(state, StageOpened(1, 1.0))
    apply(state, Assigned(1, 0, 3, "c", 1.0))
    scheduler.speculator.start_timing(3, 1.0)
    apply(state, NodeLost("b", 9.0))
    assert scheduler.choose(state, "a", eligible_nodes=["a", "c"], now=9.0) == Choice((0, 1))
    apply(state, Assigned(0, 1, 4, "a", 9.0))
    scheduler.speculator.start_timing(4, 9.0)
    assert scheduler.choose(state, "a", eligible_nodes=["a", "c"], now=50.0).task is None
    output = Output(0, "segment://a/segments/j/4.0/0", 10, 1)
    apply(state, AttemptEnded(4, Finished((output,)), 51.0))
    assert scheduler.choose(state, "a", eligible_nodes=["a", "c"], now=51.0) == Choice(
        (1, 0), is_speculative=True
    )


@given(
    homes=st.lists(st.lists(st.sampled_from(ALIVE), min_size=1, max_size=3), max_size=8),
    asks=st.lists(st.tuples(st.sampled_from(ALIVE), st.floats(0, 1)), max_size=30),
)
def test_every_task_is_given_out_once_and_within_the_delay(homes, asks):
    state, scheduler = job(homes)
    now = 0.0
    given_out: list[tuple[int, int]] = []
    for node, pause in asks:
        now += pause
        choice = scheduler.choose(state, node, eligible_nodes=ALIVE, now=now)
        if choice.task is None:
            assert choice.again_at is None or now < choice.again_at
            assert not state.idle or choice.again_at is not None or not state.idle[0]
            continue
        given_out.append(choice.task)
        assign(state, scheduler, choice.task[1], node, now)
    assert len(given_out) == len(set(given_out))


def test_a_task_that_hangs_gets_a_backup_where_it_failed_when_there_is_nowhere_else():
    state, scheduler = job([["a"]])
    for node in ("b", "c"):
        fail(state, assign(state, scheduler, 0, node, 0.0), ErrorKind.NODE)
    assign(state, scheduler, 0, "a", 10.0)
    now = 10.0 + CONFIG.backup_blind_s
    assert scheduler.choose(state, "b", eligible_nodes=ALIVE, now=now) == Choice(
        (0, 0), is_speculative=True
    )
    assert scheduler.choose(state, "b", eligible_nodes=[*ALIVE, "d"], now=now) == Choice()


def test_a_task_waits_for_hours_while_another_job_recomputes_its_input():
    """Regression: after some minutes the job was given up."""
    state, scheduler = job([["a"]])
    now = 0.0
    while now < 3 * 3600 and state.fatal_error is None:
        choice = scheduler.choose(state, "b", eligible_nodes=["b"], now=now)
        if choice.task is None:
            now = choice.again_at
        else:
            number = assign(state, scheduler, 0, "b", now)
            apply(state, AttemptEnded(number, RECOMPUTING, now))
            now += 0.5
    assert state.fatal_error is None
