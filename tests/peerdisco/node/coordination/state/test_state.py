"""The replicated state: whatever order, repetition and loss do, the outputs are the right ones."""

import random
from dataclasses import fields, is_dataclass
from operator import attrgetter

import pytest
from hypothesis import given
from hypothesis import strategies as st

from peerdisco.messages import Input, JobSpec
from peerdisco.node.coordination.replica import ENTRY_BYTES_MAX, JobReplica, command, commands
from peerdisco.node.coordination.state.dependencies import (
    can_start_task,
    find_next_stage,
    order_stages_by_urgency,
)
from peerdisco.node.coordination.state.giving_up import NODE_FAILURES_MAX
from peerdisco.node.coordination.state.history import EVENTS_MAX
from peerdisco.node.coordination.state.log_events import (
    Assigned,
    AttemptEnded,
    AttemptLost,
    EventBatch,
    InputsResolved,
    JobEnded,
    JobPhase,
    JobSubmitted,
    LogEvent,
    NodeLost,
    OutputsLost,
    StageOpened,
)
from peerdisco.node.coordination.state.messages import InputsRequest
from peerdisco.node.coordination.state.results import list_results
from peerdisco.node.coordination.state.snapshots import (
    NESTED_FIELDS,
    JobSnapshot,
    encode_snapshot,
)
from peerdisco.node.coordination.state.state import JobState
from peerdisco.node.coordination.state.task_inputs import (
    list_initial_inputs,
    list_inputs,
    list_new_inputs,
)
from peerdisco.node.coordination.state.tasks import LOSSES_MAX, STARVED_MAX, Attempt
from peerdisco.node.coordination.state.transitions.apply import apply
from peerdisco.spec.messages.stage_messages import Grouping, StageSpec
from peerdisco.spec.messages.task_messages import (
    YIELDED,
    ErrorKind,
    Failed,
    Finished,
    InputsLost,
    Output,
    TaskError,
)
from peerdisco_common.codec import decode, encode
from tests.peerdisco.node.coordination.state.copies import copy_state

pytestmark = pytest.mark.ci

NODES = ["n0", "n1", "n2"]
WORDS = ["a b a", "b c", "a", "c c d"]
MAP_REDUCE = (StageSpec("map", Grouping.SPLIT), StageSpec("reduce", Grouping.GROUP_LABEL))


FIRST = StageSpec("first", Grouping.SPLIT)
GATHERING = [grouping for grouping in Grouping if grouping is not Grouping.SPLIT]
PIPELINES = [
    (FIRST, StageSpec("along", Grouping.SPLIT, concurrent=True)),
    (
        FIRST,
        StageSpec("along", Grouping.SPLIT, concurrent=True),
        StageSpec("last", Grouping.GROUP_LABEL),
    ),
    (
        FIRST,
        StageSpec("along", Grouping.SPLIT, concurrent=True),
        StageSpec("too", Grouping.SPLIT, concurrent=True),
        StageSpec("last", Grouping.GROUP_ALL),
    ),
    (FIRST, StageSpec("node", Grouping.GROUP_NODE), StageSpec("last", Grouping.GROUP_ALL)),
    (FIRST, StageSpec("part", Grouping.GROUP_NODE_LABEL), StageSpec("last", Grouping.GROUP_LABEL)),
    (StageSpec("all", Grouping.GROUP_ALL), StageSpec("parts", Grouping.SPLIT)),
    *((FIRST, StageSpec("along", grouping, concurrent=True)) for grouping in GATHERING),
    *(
        (
            FIRST,
            StageSpec("along", grouping, concurrent=True),
            StageSpec("too", other, concurrent=True),
            StageSpec("last", Grouping.GROUP_LABEL),
        )
        for grouping in Grouping
        for other in GATHERING
    ),
]


def spec_of(stages=MAP_REDUCE, inputs=WORDS, attempts_max=4, temporary=False):
    urls = tuple((f"raw://{text}",) for text in inputs)
    return JobSpec(
        "job", "me", tuple(stages), urls, 2, "3.11", attempts_max, wire=2, temporary=temporary
    )


class Play:
    """Applies events to a state, keeps the log, and computes what attempts would write."""

    def __init__(self, spec):
        self.state = JobState()
        self.log: list[LogEvent] = []
        self.contents: dict[str, str] = {}
        self.read: dict[int, tuple[Input, ...]] = {}
        self.missing: dict[int, tuple[int, ...]] = {}
        self.tell(JobSubmitted(spec, "b3-pack", 1.0))
        inputs = tuple(Input(urls) for urls in spec.inputs)
        self.tell(InputsResolved(inputs, tuple("" for _ in inputs), 1.0))
        self.open()

    def tell(self, event):
        self.log.append(event)
        apply(self.state, event)

    def open(self):
        while (stage := find_next_stage(self.state)) is not None:
            self.tell(StageOpened(stage, 2.0))

    def ready(self):
        return [
            (stage, task)
            for stage, idle in enumerate(self.state.idle)
            for task in idle
            if can_start_task(self.state, (stage, task))
        ]

    def assign(self, key, node):
        number = self.state.attempts_given + 1
        given = list_initial_inputs(self.state, key)
        self.read[number], self.missing[number] = given.inputs, given.missing
        self.tell(Assigned(*key, number, node, 3.0))
        return number

    def feed(self, number, attempt):
        """Give an attempt the inputs that were made since; whether it has all of them."""
        if missing := self.missing[number]:
            more = list_new_inputs(
                self.state, InputsRequest("job", attempt.stage, attempt.task, missing)
            )
            self.read[number] += more.inputs
            self.missing[number] = more.missing
        return not self.missing[number]

    def success(self, number, attempt):
        """What a correct worker answers; contents are a function of what it read."""
        assert self.state.spec is not None
        words: list[str] = []
        for item in self.read[number]:
            words.extend(
                self.contents.get(item.urls[0], item.urls[0].removeprefix("raw://")).split()
            )
        final = attempt.stage == len(self.state.spec.stages) - 1
        outputs = []
        for label in range(1 if final else 2):
            chosen = [word for word in words if final or ord(word[0]) % 2 == label]
            place = f"segment://{attempt.node}/{number}/{label}"
            if final and not self.state.spec.temporary:
                place = f"blob:b3-{number}"
            self.contents[place] = " ".join(sorted(chosen))
            if chosen or final:
                outputs.append(Output(label, place, len(chosen), len(chosen)))
        return Finished(tuple(outputs), len(words), len(words))

    def finish(self, number, attempt=None):
        attempt = attempt or self.state.attempts[number]
        if self.feed(number, attempt):
            self.tell(AttemptEnded(number, self.success(number, attempt), 4.0))
            self.open()

    def run_out(self):
        """Let everything succeed from here on."""
        while not self.state.complete:
            for number in list(self.state.attempts):
                if number in self.state.attempts:
                    self.finish(number)
            for key in self.ready():
                self.finish(self.assign(key, "n0"))
            self.open()

    def answer(self):
        outputs = (output for task in self.state.stages[-1].tasks for output in task.outputs)
        return sorted(filter(None, (self.contents[output.url] for output in outputs)))


def expected_answer():
    calm = Play(spec_of())
    calm.run_out()
    return calm.answer()


def test_a_job_without_faults_counts_every_word_once():
    assert expected_answer() == ["a a a c c c", "b b d"]


@given(seed=st.integers(0, 2**32), steps=st.integers(0, 60))
def test_any_interleaving_of_losses_and_repeats_ends_with_the_right_outputs(seed, steps):
    play = storm(seed, steps)
    play.run_out()
    assert play.answer() == expected_answer()
    assert play.state.fatal_error is None
    check_consistent(play.state)


@pytest.mark.quick
@given(
    seed=st.integers(0, 2**32),
    steps=st.integers(0, 60),
    stages=st.sampled_from(PIPELINES),
    temporary=st.booleans(),
)
def test_every_pipeline_passes_each_word_on_exactly_once(seed, steps, stages, temporary):
    play = storm(seed, steps, stages, temporary=temporary)
    play.run_out()
    assert sorted(" ".join(WORDS).split()) == sorted(" ".join(play.answer()).split())
    assert temporary == play.state.keeps_results
    check_consistent(play.state)


def test_a_concurrent_stage_has_tasks_while_the_one_before_runs():
    play = Play(spec_of(PIPELINES[0]))
    play.finish(play.assign((0, 0), "n0"))
    assert [(0, 1), (0, 2), (0, 3), (1, 0), (1, 1)] == play.ready()
    assert [1, 0] == order_stages_by_urgency(play.state)
    for number in range(2):
        play.finish(play.assign((1, number), "n0"))
    assert play.state.stages[1].done == 2
    assert not play.state.stages[1].complete


ALONG = (FIRST, StageSpec("along", Grouping.GROUP_LABEL, concurrent=True))


def overlapping():
    """A job of which one task of the first stage still runs, and one that waits for it."""
    play = Play(spec_of(ALONG))
    first = [play.assign((0, number), "n0") for number in range(len(WORDS))]
    for number in first[1:]:
        play.finish(number)
    [early, _] = play.ready()
    return play, first[0], play.assign(early, "n1")


def test_a_task_that_gathers_outputs_begins_when_no_task_before_it_needs_a_slot():
    play = Play(spec_of(ALONG))
    first = [play.assign((0, number), "n0") for number in range(len(WORDS) - 1)]
    play.finish(first[0])
    assert [(0, 3)] == play.ready()
    play.assign((0, 3), "n0")
    assert [(1, 0), (1, 1)] == play.ready()


def test_an_attempt_gets_the_outputs_that_are_made_while_it_runs():
    play, slow, early = overlapping()
    assert (0,) == play.missing[early]
    play.finish(early)
    assert early in play.state.attempts
    play.finish(slow)
    play.finish(early)
    play.run_out()
    assert expected_answer() == play.answer()


@pytest.mark.quick
def test_an_output_that_is_recomputed_after_it_was_read_counts_once():
    play, slow, early = overlapping()
    play.tell(NodeLost("n0", 5.0))
    assert slow not in play.state.attempts
    for key in play.ready():
        play.finish(play.assign(key, "n2"))
    play.finish(early)
    assert early not in play.state.attempts
    play.run_out()
    assert expected_answer() == play.answer()


@pytest.mark.quick
def test_a_task_that_yielded_its_slot_restarts_when_all_its_inputs_exist():
    play, slow, early = overlapping()
    attempt = play.state.attempts[early]
    play.tell(AttemptLost(slow, "silence", 5.0))
    play.tell(AttemptEnded(early, YIELDED, 6.0))
    slow = play.assign((0, 0), "n1")
    assert (attempt.stage, attempt.task) not in play.ready()
    play.finish(slow)
    assert (attempt.stage, attempt.task) in play.ready()


@pytest.mark.quick
def test_lost_temporary_results_are_recomputed():
    play = Play(spec_of(temporary=True))
    play.run_out()
    before = play.answer()
    results = list_results(play.state)
    assert all(urls[0].startswith("job://n0/job/1/") for urls in results)
    play.tell(NodeLost("n0", 9.0))
    assert play.ready()
    assert not play.state.complete
    assert play.state.keeps_results
    play.run_out()
    assert before == play.answer()
    assert results == list_results(play.state) == play.state.results


def test_a_job_that_was_ready_stays_so_when_its_temporary_results_are_given_up():
    play = Play(spec_of(temporary=True))
    play.run_out()
    results = play.state.results
    play.tell(JobEnded(JobPhase.KILLED, (), None, 9.0))
    assert (JobPhase.READY, results) == (play.state.phase, play.state.results)
    assert play.state.history.events[-1].message == "The temporary results are deleted"


def test_every_state_field_is_in_the_snapshot_or_derived():
    """A field that is forgotten there would be reset on a voter that restarts, and on no other."""
    derived = {
        *("idle", "attempts_on", "segments_on", "with_side_results", "blocks", "cached", "commit"),
        "has_overlaps",
        *("history.is_muted", "sampling.is_wanted", "temporary.is_wanted", "temporary.left_behind"),
    }
    places = set()
    for name, value in vars(JobState()).items():
        is_part = is_dataclass(value) and name not in derived
        places |= {f"{name}.{one.name}" for one in fields(value)} if is_part else {name}
    stored = {NESTED_FIELDS.get(name, name) for name in JobSnapshot.__struct_fields__}
    assert set() == places - stored - derived


@pytest.mark.quick
def test_the_parts_of_a_state_outlast_a_snapshot():
    state = JobState()
    state.sampling.ranges = "blob:ranges"
    state.temporary.ready_at = 1.0
    state.failed_inputs.add(TaskError(ErrorKind.INPUT, "gone"))
    state.reservations.grow(0, "map", 1 << 30)
    parts = attrgetter("sampling", "temporary", "failed_inputs", "reservations")
    assert parts(state) == parts(copy_state(state))


@given(seed=st.integers(0, 2**32), cut=st.floats(0, 1))
def test_replay_and_snapshots_give_the_same_state(seed, cut):
    play = storm(seed, 40)
    replayed = JobReplica()
    for index, event in enumerate(play.log):
        replayed.apply(index + 1, command([event]))
    assert b"".join(replayed.snapshot()) == encode_snapshot(play.state)

    middle = int(cut * len(play.log))
    first, second = JobReplica(), JobReplica()
    first.apply(1, command(play.log[:middle]))
    whole, pieces = encode_snapshot(first.state), first.snapshot()
    first.apply(2, command(play.log[middle:]))
    assert whole == b"".join(pieces) == encode(decode(whole, JobSnapshot))
    second.restore(whole)
    second.apply(2, command(play.log[middle:]))
    assert b"".join(second.snapshot()) == encode_snapshot(play.state)
    assert [sorted(idle) for idle in second.state.idle] == [
        sorted(idle) for idle in play.state.idle
    ]


@given(seed=st.integers(0, 2**32))
def test_a_draft_is_independent_of_its_original(seed):
    play = storm(seed, 40)
    original, before = play.state, encode_snapshot(play.state)
    play.state = original.draft()
    assert encode_snapshot(play.state) == before
    play.tell(NodeLost("n0", 9.0))
    for key in play.ready():
        number = play.assign(key, "n1")
        play.tell(AttemptEnded(number, failure(ErrorKind.USER, f"boom {number}"), 9.0))
    play.run_out()
    check_consistent(play.state)
    assert encode_snapshot(original) == before


def test_the_cost_of_a_draft_does_not_grow_with_the_outputs():
    """Regression: new leaders encoded all outputs, and were deposed before they finished."""
    play = Play(spec_of())
    play.finish(play.assign((0, 0), "n0"))
    outputs = play.state.task((0, 0)).outputs
    assert outputs
    assert play.state.draft().task((0, 0)).outputs is outputs


def storm(seed, steps, stages=MAP_REDUCE, *, temporary=False):
    """A job in which anything happens that may happen."""
    rng = random.Random(seed)
    play = Play(spec_of(stages, attempts_max=10**6, temporary=temporary))
    ended: dict[int, Attempt] = {}
    for _ in range(steps):
        attempts = list(play.state.attempts)
        ready = play.ready()
        move = rng.choice(
            [
                "assign",
                "assign",
                "finish",
                "finish",
                "lose",
                "repeat",
                "late",
                "node",
                "inputs",
                "outputs",
                "give way",
            ]
        )
        if move == "assign" and ready:
            play.assign(rng.choice(ready), rng.choice(NODES))
        elif move == "finish" and attempts:
            number = rng.choice(attempts)
            ended[number] = play.state.attempts[number]
            play.finish(number)
        elif move == "lose" and attempts:
            number = rng.choice(attempts)
            ended[number] = play.state.attempts[number]
            play.tell(AttemptLost(number, "silence", 5.0))
        elif move == "repeat":
            before = dict(play.state.lost_attempts)
            event = rng.choice(play.log)
            if not (isinstance(event, AttemptEnded) and event.attempt in before):
                play.tell(event)
        elif move == "late" and ended:
            number = rng.choice(list(ended))
            play.finish(number, ended[number])
        elif move == "give way" and attempts:
            number = rng.choice(attempts)
            if not play.feed(number, play.state.attempts[number]):
                play.tell(AttemptEnded(number, YIELDED, 5.0))
        elif move == "node":
            play.tell(NodeLost(rng.choice(NODES), 6.0))
        elif move == "inputs" and attempts:
            number = rng.choice(attempts)
            stage = play.state.attempts[number].stage
            if stage > 0:
                lost = tuple(rng.sample(range(len(WORDS)), 2))
                play.tell(AttemptEnded(number, InputsLost(lost), 7.0))
        elif move == "outputs":
            play.tell(OutputsLost(0, (rng.randrange(len(WORDS)),), 8.0))
        play.open()
        check_consistent(play.state)
    return play


def check_consistent(state):
    for number, stage in enumerate(state.stages):
        assert stage.done == sum(task.done for task in stage.tasks)
        for index, task in enumerate(stage.tasks):
            assert (index in state.idle[number]) == (not task.done and not task.running)
            assert all(state.attempts[attempt].task == index for attempt in task.running)
    for attempt_number, attempt in state.attempts.items():
        assert attempt_number in state.task((attempt.stage, attempt.task)).running


def test_the_first_success_wins_and_later_ones_change_nothing():
    play = Play(spec_of())
    first = play.assign((0, 0), "n0")
    second = play.assign((0, 0), "n1")
    attempt = play.state.attempts[second]
    play.finish(first)
    outputs = play.state.task((0, 0)).outputs
    play.finish(second, attempt)
    assert play.state.task((0, 0)).outputs == outputs
    assert play.state.stages[0].done == 1


def test_what_the_code_printed_becomes_events_of_the_job():
    """Also of an attempt that failed: there it matters most."""
    play = Play(spec_of())
    play.tell(Assigned(0, 0, 1, "n0", 3.0))
    play.tell(AttemptEnded(1, Failed(TaskError(ErrorKind.USER, "boom"), ("before",)), 4.0))
    play.tell(Assigned(0, 0, 2, "n1", 5.0))
    play.tell(AttemptEnded(2, Finished((), log=("hello", "world")), 6.0))
    printed = [(event.node, event.message) for event in play.state.history.printed]
    expected = [("n0", "before"), ("n1", "hello"), ("n1", "world")]
    assert [(node, f"MSG: [map:0] {line}") for node, line in expected] == printed


@pytest.mark.quick
def test_the_event_of_a_failed_attempt_names_its_input_once():
    for message, told in (("boom", "boom (in a.txt)"), ("a.txt is damaged", "a.txt is damaged")):
        play = Play(spec_of())
        play.assign((0, 0), "n0")
        error = TaskError(ErrorKind.USER, message, origin="a.txt")
        play.tell(AttemptEnded(1, Failed(error), 4.0))
        assert play.state.history.events[-1].message == f"WARNING: [map:0] {told}"


def test_a_repeated_attempt_number_is_ignored():
    play = Play(spec_of())
    number = play.assign((0, 0), "n0")
    play.tell(Assigned(0, 1, number, "n1", 3.0))
    assert play.state.attempts[number].task == 0


@pytest.mark.quick
def test_a_lost_attempt_that_succeeds_late_still_counts():
    play = Play(spec_of())
    number = play.assign((0, 0), "n0")
    attempt = play.state.attempts[number]
    play.tell(AttemptLost(number, "silence", 4.0))
    assert (0, 0) in play.ready()
    play.finish(number, attempt)
    assert play.state.task((0, 0)).done


def test_a_repeated_report_does_not_bring_back_outputs_that_were_lost():
    play = Play(spec_of())
    number = play.assign((0, 0), "n0")
    attempt = play.state.attempts[number]
    play.finish(number)
    play.tell(NodeLost("n0", 5.0))
    assert not play.state.task((0, 0)).done
    play.finish(number, attempt)
    assert not play.state.task((0, 0)).done


@pytest.mark.quick
def test_lost_outputs_that_nobody_needs_are_not_recomputed():
    play = Play(spec_of())
    play.run_out()
    play.tell(NodeLost("n0", 5.0))
    assert play.state.complete


def test_a_lost_node_reopens_producers_as_far_back_as_needed():
    stages = [
        StageSpec("one", Grouping.SPLIT),
        StageSpec("two", Grouping.SPLIT),
        StageSpec("three", Grouping.GROUP_ALL),
    ]
    play = Play(spec_of(stages, inputs=["a a", "a"]))
    for key in [(0, 0), (0, 1), (1, 0), (1, 1)]:
        play.finish(play.assign(key, "n0" if key[1] == 0 else "n1"))
    play.tell(NodeLost("n0", 5.0))
    done = [[task.done for task in stage.tasks] for stage in play.state.stages]
    assert done == [[False, True], [False, True], [False]]
    assert play.ready() == [(0, 0)]
    play.run_out()
    assert play.answer() == ["a a a"]


@pytest.mark.quick
def test_inputs_lost_before_the_producer_ran_again_do_not_count_against_it():
    play = Play(spec_of(inputs=["a"]))
    play.finish(play.assign((0, 0), "n0"))
    reduce = play.assign((1, 0), "n1")
    play.tell(NodeLost("n0", 5.0))
    play.finish(play.assign((0, 0), "n1"))
    play.tell(AttemptEnded(reduce, InputsLost((0,)), 6.0))
    assert play.state.task((0, 0)).done
    assert play.ready() == [(1, 0)]


@pytest.mark.parametrize("grouping", [Grouping.GROUP_LABEL, Grouping.GROUP_ALL])
def test_what_a_map_writes_under_another_label_when_it_runs_again_is_read(
    grouping,
):
    """Regression: only labels of the first run were read, so random partitions lost records."""
    play = Play(
        spec_of([StageSpec("map", Grouping.SPLIT), StageSpec("reduce", grouping)], ["a", "b"])
    )

    def finish_map(task, node, label):
        url = f"segment://{node}/{task}/{label}"
        done = Finished((Output(label, url, 1, 1),), 1, 1)
        play.tell(AttemptEnded(play.assign((0, task), node), done, 4.0))
        play.open()
        return url

    lasting = finish_map(1, "n1", 1)
    finish_map(0, "n0", 0)
    play.tell(NodeLost("n0", 5.0))
    assert play.ready() == [(0, 0)]
    moved = finish_map(0, "n2", 1)
    last = len(play.state.stages[1].tasks) - 1
    assert [one.urls for one in list_inputs(play.state, (1, last))] == [(moved,), (lasting,)]
    play.tell(NodeLost("n2", 6.0))
    assert play.ready() == [(0, 0)]


def failure(kind, message="boom"):
    return Failed(TaskError(kind, message))


@pytest.mark.quick
def test_the_same_user_error_twice_fails_the_job():
    play = Play(spec_of())
    play.tell(AttemptEnded(play.assign((0, 0), "n0"), failure(ErrorKind.USER), 4.0))
    assert play.state.fatal_error is None
    play.tell(AttemptEnded(play.assign((0, 0), "n1"), failure(ErrorKind.USER), 5.0))
    assert play.state.fatal_error == TaskError(ErrorKind.USER, "boom", stage="map", task=0)
    assert play.state.stages[0].failed == 2


@pytest.mark.parametrize(
    ("kind", "allowed"),
    [
        (ErrorKind.USER, 3),
        (ErrorKind.WORKER_LOST, 3),
        (ErrorKind.INPUT, 3),
        (ErrorKind.NODE, NODE_FAILURES_MAX),
    ],
)
def test_each_kind_of_failure_is_counted_by_itself(kind, allowed):
    play = Play(spec_of(attempts_max=3))
    for other in ErrorKind:
        if other is not kind:
            number = play.assign((0, 0), "n0")
            play.tell(AttemptEnded(number, failure(other), 4.0))
    for count in range(allowed):
        assert play.state.fatal_error is None
        number = play.assign((0, 0), "n0")
        play.tell(AttemptEnded(number, failure(kind, f"boom {count}"), 4.0))
    assert play.state.fatal_error is not None


@pytest.mark.quick
def test_a_task_whose_attempts_keep_getting_lost_fails_the_job():
    play = Play(spec_of())
    for _ in range(LOSSES_MAX):
        assert play.state.fatal_error is None
        play.tell(AttemptLost(play.assign((0, 0), "n0"), "node lost", 4.0))
    assert play.state.fatal_error is not None
    assert play.state.fatal_error.kind is ErrorKind.NODE


def test_a_task_whose_inputs_stay_unreachable_fails_the_job_after_many_attempts():
    play = Play(spec_of())
    for _ in range(STARVED_MAX):
        assert play.state.fatal_error is None
        while play.state.idle[0]:
            play.finish(play.assign((0, next(iter(play.state.idle[0]))), "n0"))
        producers = tuple(producer for producer, _ in play.state.task((1, 0)).sources)
        play.tell(AttemptEnded(play.assign((1, 0), "n1"), InputsLost(producers), 4.0))
    assert play.state.fatal_error is not None
    assert play.state.fatal_error.kind is ErrorKind.NODE


@pytest.mark.quick
def test_inputs_of_the_job_that_no_replica_serves_are_an_input_failure():
    play = Play(spec_of(attempts_max=1))
    play.tell(AttemptEnded(play.assign((0, 0), "n0"), InputsLost(()), 4.0))
    assert play.state.fatal_error is not None
    assert play.state.fatal_error.kind is ErrorKind.INPUT


@pytest.mark.quick
def test_nothing_changes_after_the_job_has_ended():
    play = Play(spec_of())
    number = play.assign((0, 0), "n0")
    play.tell(JobEnded(JobPhase.KILLED, (), None, 9.0))
    ended = encode_snapshot(play.state)
    for event in [
        *play.log,
        AttemptEnded(number, Finished(()), 10.0),
        NodeLost("n0", 10.0),
        JobEnded(JobPhase.READY, (("blob:x",),), None, 11.0),
    ]:
        apply(play.state, event)
    assert encode_snapshot(play.state) == ended
    assert play.state.phase is JobPhase.KILLED


def test_a_job_without_inputs_is_complete_without_results():
    play = Play(spec_of(inputs=[]))
    assert play.state.complete
    assert list_results(play.state) == ()


def test_a_first_stage_of_group_all_runs_once_even_without_inputs():
    play = Play(spec_of([StageSpec("all", Grouping.GROUP_ALL)], inputs=[]))
    assert play.ready() == [(0, 0)]
    assert list_inputs(play.state, (0, 0)) == ()


@pytest.mark.quick
def test_a_job_without_stages_has_its_inputs_as_results():
    play = Play(spec_of([], inputs=["a"]))
    assert play.state.complete
    assert list_results(play.state) == (("raw://a",),)


def test_the_history_is_bounded():
    play = Play(spec_of())
    for _ in range(EVENTS_MAX + 5):
        play.tell(NodeLost("n9", 1.0))
    assert len(play.state.history.events) == EVENTS_MAX
    assert play.state.history.events_total > EVENTS_MAX


@pytest.mark.quick
def test_log_events_survive_their_encoding():
    play = storm(7, 60)
    batch = EventBatch(tuple(play.log))
    assert decode(encode(batch), EventBatch) == batch


def test_a_large_batch_of_events_is_split_into_several_log_entries():
    lost = [AttemptLost(number, "x" * 1000, 0.0) for number in range(10_000)]
    entries = commands(lost)
    assert max(map(len, entries)) <= ENTRY_BYTES_MAX
    assert [event for entry in entries for event in decode(entry, EventBatch).events] == lost
    assert len(commands(lost[:10])) == 1
