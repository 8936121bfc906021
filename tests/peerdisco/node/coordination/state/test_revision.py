"""Tasks that write something else each time: all results come from one attempt of each task."""

import random
from collections import Counter
from itertools import product

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from peerdisco.messages import FileGroups, Input, JobSpec, RunOptions
from peerdisco.node.coordination.state.bundled_inputs import (
    can_bundle_outputs,
    describe_bundled_inputs,
    get_bundles,
    prepare_bundles,
)
from peerdisco.node.coordination.state.contributions import describe_contributions
from peerdisco.node.coordination.state.dependencies import can_start_task, find_next_stage
from peerdisco.node.coordination.state.log_events import (
    Assigned,
    AttemptEnded,
    AttemptLost,
    InputsResolved,
    JobEnded,
    JobPhase,
    JobSubmitted,
    NodeLost,
    OutputsLost,
    OutputsSummed,
    StageOpened,
    StageRepeated,
)
from peerdisco.node.coordination.state.messages import InputsRequest
from peerdisco.node.coordination.state.repetition import find_stage_to_repeat
from peerdisco.node.coordination.state.results import list_kept_outputs, list_results
from peerdisco.node.coordination.state.side_results import look_up
from peerdisco.node.coordination.state.snapshots import encode_snapshot
from peerdisco.node.coordination.state.state import JobState
from peerdisco.node.coordination.state.task_inputs import list_initial_inputs, list_new_inputs
from peerdisco.node.coordination.state.task_keys import compute_cache_key
from peerdisco.node.coordination.state.transitions.apply import apply
from peerdisco.node.coordination.state.view import job_status
from peerdisco.spec import bad_records
from peerdisco.spec.inputs.pruning import encode_files, encode_marks
from peerdisco.spec.messages.bundle_messages import Bundle, Sums
from peerdisco.spec.messages.stage_messages import (
    Decision,
    Grouping,
    Pruning,
    StageInput,
    StageSpec,
)
from peerdisco.spec.messages.task_messages import (
    YIELDED,
    ErrorKind,
    Failed,
    Finished,
    InputsLost,
    Output,
    SideResults,
    TaskError,
)
from peerdisco.spec.shuffle.output_index import digest_of
from peerdisco_common.codec import decode
from tests.peerdisco.node.coordination.state.copies import copy_state

NODES = ("n0", "n1", "n2")
INPUTS, EACH, LABELS = 3, 2, 4
RECORDS = range(INPUTS * EACH)
MAP_REDUCE = (StageSpec("map", Grouping.SPLIT), StageSpec("reduce", Grouping.GROUP_LABEL))
LATER = list(product(Grouping, (False, True)))

pipelines = st.lists(st.sampled_from(LATER), min_size=1, max_size=3).map(
    lambda later: (MAP_REDUCE[0], *(StageSpec(f"s{n}", *one) for n, one in enumerate(later)))
)


@pytest.fixture(autouse=True, scope="module")
def bundles_are_built_while_events_arrive():
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("peerdisco.node.coordination.state.bundles.STEP_TASKS", 1)
        yield


class Job:
    """A state, and workers that give each record a label by `choose(attempt, record)`.

    A record is its number, followed by the task and the version of each output that it was in.
    With a `width`, a task with more outputs does not list them, and with `auto` labels are joined.
    """

    def __init__(
        self,
        stages,
        choose,
        *,
        temporary=False,
        width=LABELS,
        auto=False,
        wire=3,
        names="abc",
        file_groups=(),
        **options,
    ):
        self.width, self.outputs, self.sums = width, {}, []
        self.state, self.choose, self.log = JobState(), choose, []
        self.files, self.read, self.missing, self.attempts = {}, {}, {}, {}
        self.put = lambda attempt: None
        self.finds = lambda attempt: ()
        self.counter = "records"
        urls = tuple((f"raw://{number}",) for number in range(INPUTS))
        for number, (url,) in enumerate(urls):
            self.files[url] = [(record,) for record in RECORDS[number::INPUTS]]
        spec = JobSpec(
            "j",
            "me",
            stages,
            urls,
            0,
            "3.11",
            temporary=temporary,
            options=RunOptions(**options),
            auto_partitions=auto,
            file_groups=file_groups,
        )
        self.tell(JobSubmitted(spec, "pack", 1.0, wire=wire))
        inputs = tuple(Input(one, name=name) for one, name in zip(urls, names, strict=True))
        self.tell(InputsResolved(inputs, ("",) * INPUTS, 1.0))

    def tell(self, event):
        self.log.append(event)
        apply(self.state, event)
        prepare_bundles(self.state)
        if (stage := find_stage_to_repeat(self.state)) is not None and not self.state.fatal_error:
            self.tell(StageRepeated(2.0, stage))
        if (stage := find_next_stage(self.state)) is not None:
            self.tell(StageOpened(stage, 2.0))

    def ready(self):
        idle = [(stage, task) for stage, tasks in enumerate(self.state.idle) for task in tasks]
        return [key for key in idle if can_start_task(self.state, key)]

    def assign(self, key, node="n0"):
        number, first = self.state.attempts_given + 1, list_initial_inputs(self.state, key)
        self.read[number], self.missing[number] = first.inputs + self.unbundled(key), first.missing
        self.tell(Assigned(*key, number, node, 3.0))
        self.attempts[number] = self.state.attempts[number]
        return number

    def unbundled(self, key):
        if (bundled := describe_bundled_inputs(self.state, key)) is None:
            return ()
        fresh = describe_bundled_inputs(self.state.draft(), key).bundles
        assert set(decode(fresh, tuple[Bundle, ...])) == set(
            decode(bundled.bundles, tuple[Bundle, ...])
        )
        first, last = bundled.labels or (0, LABELS)
        found = tuple(
            Input((one.url,), records=one.records)
            for bundle in decode(bundled.bundles, tuple[Bundle, ...])
            for member in get_bundles(self.state, key[0]).contents(bundle.id).members
            for one in self.outputs[f"segment://{bundle.node}/{member.directory}"]
            if first <= one.label <= last
        )
        assert bundled.records == sum(one.records for one in found)
        return found

    def listed(self, output):
        return self.outputs[output.url.rpartition("/")[0]] if output.count else [output]

    def ask_for_sums(self):
        """The responses of the nodes, which may arrive at any later time."""
        for number, stage in enumerate(self.state.stages):
            if stage.lacks_sums and stage.is_done:
                totals = Counter()
                for output in (one for task in stage.tasks for one in task.outputs):
                    totals.update({one.label: one.records for one in self.listed(output)})
                sums = Sums.of({label: (count << 21, count) for label, count in totals.items()})
                self.sums.append(OutputsSummed(number, stage.changes, sums, 4.0))

    def finish(self, number):
        """Let an attempt succeed, unless it still lacks inputs."""
        attempt, state = self.attempts[number], self.state
        if self.missing[number]:
            request = InputsRequest("j", attempt.stage, attempt.task, self.missing[number], number)
            more = list_new_inputs(state, request)
            self.read[number] += more.inputs
            self.missing[number] = more.missing
        if not self.missing[number]:
            self.tell(AttemptEnded(number, self.work(number, attempt), 4.0))

    def work(self, number, attempt):
        records = [record for one in self.read[number] for record in self.files[one.urls[0]]]
        labelled = {}
        for record in sorted(records):
            labelled.setdefault(self.choose(number, record[0]), []).append(record)
        digest = digest_of(repr(labelled).encode() if labelled else b"")
        is_final = self.state.is_final(attempt.stage)
        outputs = []
        for label, some in labelled.items():
            url = (
                f"blob:{number}-{label}"
                if is_final
                else f"segment://{attempt.node}/{number}/{label}"
            )
            self.files[url] = [(*one, ((attempt.stage, attempt.task), digest)) for one in some]
            outputs.append(Output(label, url, 1, len(some)))
        self.outputs[f"segment://{attempt.node}/{number}"] = outputs
        if len(outputs) > self.width and can_bundle_outputs(self.state, attempt.stage):
            outputs = [Output(0, outputs[0].url, 1, len(records), count=len(outputs))]
        return Finished(
            tuple(outputs),
            len(records),
            side_results=self.put(number),
            digest="" if is_final else digest,
            counters=((self.counter, len(records)),),
            findings=self.finds(attempt),
        )

    def status(self):
        return job_status("j", self.state, coordinator="", term=1, voters=())

    def run(self, key, node="n0"):
        self.finish(self.assign(key, node))

    def run_out(self):
        """Let everything succeed from here on; the tasks that were assigned for that."""
        ran = []
        while not self.state.complete:
            before = self.state.version
            for number in list(self.state.attempts):
                self.finish(number)
            self.ask_for_sums()
            while self.sums:
                self.tell(self.sums.pop())
            for key in self.ready()[:1]:
                ran.append(key)
                self.run(key)
            assert self.state.version > before, "the job is stuck"
        return ran

    def records(self, stage=-1):
        kept = list_kept_outputs(self.state, stage % len(self.state.stages), ())
        urls = (one.url for summary in kept.outputs for one in self.listed(summary.output))
        return [record for url in urls for record in self.files[url]]

    def is_whole(self, stage):
        return list_kept_outputs(self.state, stage, ()).complete


def assert_one_version(records):
    assert set(Counter(record[0] for record in records).values()) <= {1}
    versions = {step for record in records for step in record[1:]}
    assert len(versions) == len(dict(versions))


def assert_exact(records):
    assert list(RECORDS) == sorted(record[0] for record in records)
    assert_one_version(records)


def assert_counted_once(status):
    for stage in status.stages:
        assert (len(RECORDS), (("records", len(RECORDS)),)) == (stage.records_in, stage.counters)


def select_urls(side_results, stage, key):
    """What `look_up` must return for one key, found without its index."""
    urls = [blob.url for blob in side_results if blob.stage <= stage and key in blob.keys]
    return tuple(urls[-1:])


def storm(job, rng, steps, *, scans=False):
    """With `scans`, only the last stage has all records."""
    for _ in range(steps):
        shown = job.status()  # so that the totals are kept up to date, and not counted afresh
        for number, key in product(range(len(job.state.stages)), "ab"):
            assert select_urls(shown.side_results, number, key) == look_up(job.state, number, key)
        if job.state.complete and not scans:
            assert_counted_once(shown)
        state, ready, move = job.state, job.ready(), rng.random()
        running, stage = list(state.attempts), rng.randrange(len(state.stages))
        if rng.random() < 0.3:
            job.ask_for_sums()
        if job.sums and rng.random() < 0.4:
            job.tell(job.sums.pop(rng.randrange(len(job.sums))))
        elif move < 0.35 and ready:
            job.assign(rng.choice(ready), rng.choice(NODES))
        elif move < 0.75 and running:
            job.finish(rng.choice(running))
        elif 0.75 <= move < 0.8 and job.attempts:  # also one that was lost or stopped
            job.finish(rng.choice(list(job.attempts)))
        elif 0.8 <= move < 0.84 and running:
            job.tell(AttemptLost(rng.choice(running), "silence", 5.0))
        elif 0.84 <= move < 0.88:
            job.tell(NodeLost(rng.choice(NODES), 5.0))
        elif 0.88 <= move < 0.96 and not state.is_final(stage):
            job.tell(OutputsLost(stage, (rng.randrange(LABELS),), 5.0))
        elif move >= 0.96 and running and state.attempts[number := rng.choice(running)].stage:
            lost = YIELDED if job.missing[number] else InputsLost((rng.randrange(INPUTS),))
            if not state.reads_job_inputs((job.attempts[number].stage, job.attempts[number].task)):
                job.tell(AttemptEnded(number, lost, 5.0))
        for number, known in enumerate(state.stages):
            assert known.done == sum(task.done for task in known.tasks)
            read = sum(task.records_in for task in known.tasks if task.done)
            assert read == state.totals(number).finished.records_in
            idle = {n for n, task in enumerate(known.tasks) if not task.done and not task.running}
            assert idle == set(state.idle[number])
            has_all = job.is_whole(number) and not (scans and number < len(state.stage_specs) - 1)
            (assert_exact if has_all else assert_one_version)(job.records(number))


def scattering(seed, stages, temporary):
    """Most attempts of a task agree, so that equal and different versions both occur."""

    def choose(attempt, record):
        variant = random.Random(f"{seed} {attempt}").choice((0, 0, attempt))
        return random.Random(f"{seed} {variant} {record}").randrange(LABELS)

    return Job(
        stages, choose, temporary=temporary, width=(1, 2, LABELS)[seed % 3], auto=seed % 5 == 1
    )


@settings(max_examples=40)
@given(seed=st.integers(0, 2**32), stages=pipelines, temporary=st.booleans())
def test_listed_outputs_have_each_record_once_and_one_version_of_each_task(seed, stages, temporary):
    job = scattering(seed, stages, temporary)
    job.put = lambda attempt: SideResults(f"blob:{attempt}", 1, ("ab"[attempt % 2],))
    storm(job, random.Random(seed), 200)
    job.run_out()
    assert_counted_once(job.status())
    assert_exact(job.records())
    for number, inputs in job.read.items():  # no function is called for a group that is gone
        is_early = stages[job.attempts[number].stage].concurrent
        assert inputs or is_early
    if temporary:
        assert job.state.results == list_results(job.state)


@given(seed=st.integers(0, 2**32), stages=pipelines, cut=st.floats(0, 1))
def test_a_voter_that_starts_from_a_snapshot_comes_to_the_same_state(seed, stages, cut):
    job = scattering(seed, stages, temporary=True)
    storm(job, random.Random(seed), 150)
    middle, other = int(cut * len(job.log)), JobState()
    for event in job.log[:middle]:
        apply(other, event)
    other = copy_state(other)
    for event in job.log[middle:]:
        apply(other, event)
    assert encode_snapshot(job.state) == encode_snapshot(other)


def half_reduced(choose, stages=MAP_REDUCE):
    """The first map's node dies when all but the last task of the next stage are done."""
    job = Job(stages, choose)
    for task in range(INPUTS):
        job.run((0, task), NODES[task])
    for key in job.ready()[:-1]:
        job.run(key, "n1")
    return job


def warnings(job):
    return [event.message for event in job.state.history.list_all() if "differ" in event.message]


@pytest.mark.ci
def test_a_rerun_with_identical_outputs_reruns_no_reader():
    job = half_reduced(lambda attempt, record: record % 2)
    job.tell(NodeLost("n0", 5.0))
    assert [(0, 0), (1, 1)] == job.run_out()
    assert [] == warnings(job)


@pytest.mark.ci
def test_a_rerun_with_different_outputs_reruns_its_readers_and_warns():
    job = half_reduced(lambda attempt, record: (record + (attempt > INPUTS)) % 2)
    job.tell(NodeLost("n0", 5.0))
    assert [(0, 0), (1, 0), (1, 1)] == sorted(job.run_out())
    assert_exact(job.records())
    [warning] = warnings(job)
    assert "the outputs of map:0 were recomputed and differ" in warning
    assert "1 task of reduce" in warning
    assert ["stopped", "done"] == [attempt.state for attempt in job.state.task((1, 0)).past]


@pytest.mark.ci
def test_tasks_that_have_not_read_a_changed_output_stay_done():
    stages = (MAP_REDUCE[0], StageSpec("each", Grouping.SPLIT))
    job = half_reduced(lambda attempt, record: record // INPUTS ^ (attempt > INPUTS), stages)
    job.tell(NodeLost("n2", 5.0))
    assert [(0, 2), (1, 4), (1, 5)] == sorted(job.run_out())


@pytest.mark.ci
def test_results_stay_in_the_order_of_their_labels_when_labels_are_new_or_gone():
    first, again = (5, 3, 3, 7, 3, 3), {0: 1, 3: 4}
    job = half_reduced(lambda attempt, record: first[record])
    job.choose = lambda attempt, record: again.get(record, 3)
    job.tell(NodeLost("n0", 5.0))
    job.run_out()
    results = [[one[0] for one in job.files[url]] for (url,) in list_results(job.state)]
    assert [[0], [1, 2, 4, 5], [3]] == results


@pytest.mark.quick
@pytest.mark.parametrize("is_same", [True, False])
def test_side_results_are_those_of_the_attempt_whose_outputs_were_read(is_same):
    stages = (MAP_REDUCE[0], StageSpec("each", Grouping.SPLIT))
    job = Job(stages, lambda attempt, record: 0 if is_same else attempt)
    job.put = lambda attempt: SideResults(f"blob:side-{attempt}", 1, ("key",))
    for key in (0, 0), (0, 1), (0, 2), (1, 1):
        job.run(key)
    job.tell(OutputsLost(0, (0,), 5.0))
    ran = job.run_out()
    assert f"blob:side-{1 if is_same else 5}" == job.state.task((0, 0)).side_results.url
    assert is_same == ((1, 1) not in ran)  # it may have read the first side result


@pytest.mark.quick
@pytest.mark.parametrize("is_lost", [False, True])
def test_an_attempt_that_may_have_missed_a_side_result_does_not_count(is_lost):
    stages = [StageSpec(name, Grouping.SPLIT) for name in "abc"]
    job = Job(tuple(stages), lambda attempt, record: 0, wire=4)
    job.put = lambda attempt: SideResults("blob:same", 1, ("key",))
    for key in product((0, 1), range(INPUTS)):
        job.run(key)
    reader = job.assign((2, 2), "n1")
    if is_lost:
        job.tell(NodeLost("n1", 5.0))
    job.tell(OutputsLost(1, (0,), 5.0))
    job.tell(OutputsLost(0, (0,), 5.0))
    job.files["raw://0"].pop()
    job.run((0, 0))
    shown = job_status("j", job.state, coordinator="", term=1, voters=()).side_results
    assert (1, 0) not in [(one.stage, one.task) for one in shown]
    job.finish(reader)
    assert (2, 2) in job.run_out()


@pytest.mark.ci
def test_a_rerun_with_identical_side_results_does_not_become_the_last_writer():
    job = Job(MAP_REDUCE, lambda attempt, record: record % 2)
    job.put = lambda attempt: SideResults(f"blob:side-{attempt}", 1, ("key",))
    for key in (0, 0), (0, 1), (0, 2), (1, 0):
        job.run(key)
    before = job_status("j", job.state, coordinator="", term=1, voters=()).side_results
    job.tell(OutputsLost(0, (0,), 5.0))
    job.run((0, 0))
    assert before == job_status("j", job.state, coordinator="", term=1, voters=()).side_results
    assert [0, 0, 0, 1] == [one.stage for one in before]


@pytest.mark.quick
def test_temporary_results_do_not_shrink_when_an_input_fails_the_second_time():
    job = Job(MAP_REDUCE[:1], lambda attempt, record: 0, temporary=True, max_failed_inputs=0.5)
    job.run_out()
    job.tell(OutputsLost(0, (0,), 5.0))
    error = TaskError(ErrorKind.USER, "the file is gone")
    job.tell(AttemptEnded(job.assign((0, 0)), Failed(error), 6.0))
    assert not job.is_whole(0)
    assert "the file is gone" == job.state.fatal_error.message


@pytest.mark.quick
@pytest.mark.parametrize("restarts", [False, True])
def test_maps_that_run_again_still_count_when_a_slow_reduce_ends_the_job(restarts):
    job = half_reduced(lambda attempt, record: record % 2)
    slow, backup = job.assign((1, 1), "n1"), job.assign((1, 1), "n2")
    before = job.status().stages[0]
    job.tell(AttemptEnded(backup, InputsLost((0, 2)), 5.0))
    job.assign((0, 0), "n2")
    if restarts:
        job.state = copy_state(job.state)
    job.finish(slow)
    job.tell(JobEnded(JobPhase.READY, list_results(job.state), None, 6.0))
    assert before == job.status().stages[0]


@pytest.mark.quick
def test_the_bad_records_of_a_map_that_runs_again_count_towards_the_limit():
    job = Job(MAP_REDUCE, lambda attempt, record: 0, max_bad_records=2 * len(RECORDS) - 1)
    job.counter = bad_records.COUNTER
    for task in range(INPUTS):
        job.run((0, task), NODES[task])
    slow = job.assign((1, 0), "n1")
    job.tell(NodeLost("n0", 5.0))
    job.finish(slow)
    assert bad_records.TOO_MANY in job.state.fatal_error.message


@pytest.mark.quick
def test_an_input_that_fails_the_second_time_is_not_in_the_totals():
    job = Job(MAP_REDUCE, lambda attempt, record: 0, max_failed_inputs=0.5)
    for task in range(INPUTS):
        job.run((0, task), NODES[task])
    job.tell(NodeLost("n0", 5.0))
    job.tell(AttemptEnded(job.assign((0, 0)), Failed(TaskError(ErrorKind.USER, "gone")), 6.0))
    job.run_out()
    assert [len(RECORDS) - EACH] * 2 == [stage.records_in for stage in job.status().stages]


@pytest.mark.ci
@settings(max_examples=40)
@given(seed=st.integers(0, 2**32), stages=pipelines, cut=st.floats(0, 1))
def test_attempts_of_a_round_with_schema_updates_are_discarded(seed, stages, cut):
    job = scattering(seed, stages, temporary=False)
    job.finds = lambda of: () if of.stage or not of.task else (("key", b"%d" % of.task),)
    storm(job, random.Random(seed), int(cut * 100))
    job.state = copy_state(job.state)
    job.run_out()
    assert_exact(job.records())
    assert_counted_once(job.status())
    assert (("key", b"1"), ("key", b"2")) == job.status().findings
    [repeated] = [place for place, one in enumerate(job.log) if isinstance(one, StageRepeated)]
    first_round = {one.attempt for one in job.log[:repeated] if isinstance(one, Assigned)}
    tasks = (task for stage in job.state.stages for task in stage.tasks)
    assert not first_round & {attempt.number for task in tasks for attempt in task.past}


SIZE = Decision("size", 1, "within", "beyond")


def deciding(first=Grouping.GROUP_LABEL, second=Grouping.SPLIT, **fields):
    """Stages of which the second reads the input b if the size is small, and else the third."""
    return (
        StageSpec("build", Grouping.SPLIT, decisions=(SIZE,)),
        StageSpec("early", first, inputs=(StageInput("b", within=("size",)),), **fields),
        StageSpec("late", second, inputs=(StageInput("b", beyond=("size",)), StageInput("c"))),
    )


def contributing(job, size_of):
    def put(attempt):
        if not job.attempts[attempt].stage:
            return SideResults("blob:same", 1, (), contributed=(("size", size_of(attempt)),))
        return None

    job.put = put
    return job


def scanned(job):
    stages = ([one.tasks[number] for number in one.numbers] for one in job.state.stages[1:])
    return [[task.scanned for task in some if task.is_scan and not task.is_void] for some in stages]


scanning = st.sampled_from((Grouping.SPLIT, Grouping.GROUP_LABEL))


@pytest.mark.quick
@given(st.integers(0, 2**32), scanning, scanning, st.booleans(), st.booleans(), st.booleans())
def test_each_input_is_read_once_however_decisions_flip(
    seed, first, second, auto, finds, temporary
):
    def choose(attempt, record):
        return random.Random(f"{seed} {attempt} {record}").randrange(LABELS)

    job = Job(deciding(first, second), choose, width=1, auto=auto, wire=5, temporary=temporary)
    contributing(job, lambda attempt: random.Random(seed + attempt).randrange(4))

    def findings(attempt):
        is_there = finds and job.state.has_task(attempt.stage, attempt.task)
        reads_b = is_there and job.state.task((attempt.stage, attempt.task)).scanned == 1
        return (("b", b""),) if reads_b and not job.state.stages[attempt.stage].findings else ()

    job.finds = findings
    storm(job, random.Random(seed), 200, scans=True)
    before, job.state = job.status(), copy_state(job.state)
    assert before == job.status()
    job.run_out()
    assert_exact(job.records())
    stages = job.status().stages
    is_within = stages[0].decided == ("within",)
    assert ([[1], [2]] if is_within else [[], [1, 2]]) == scanned(job)
    assert [False, finds and is_within, finds and not is_within] == [s.is_repeated for s in stages]
    assert len(RECORDS) == job.status().records


@pytest.mark.quick
def test_other_join_keys_regroup_the_files_that_remain():
    def files_of(wire, *marks):
        files = encode_files({f"raw://{number}": number for number in (1, 2)})
        pruning = Pruning(("size",), ("b",), (("b", files),))
        stages = (
            StageSpec("build", Grouping.SPLIT, prunings=(pruning,)),
            StageSpec("scan", Grouping.GROUP_LABEL, inputs=(StageInput("b"),)),
        )
        groups = (FileGroups("b", 1000),)
        job = Job(
            stages, lambda attempt, _: attempt % LABELS, wire=wire, names="abb", file_groups=groups
        )
        for attempt, marked in enumerate(marks):
            bitmaps = (("size", encode_marks(marked)),)
            side = SideResults(f"blob:{attempt}", 1, (), contributed=(("size", 1),), marks=bitmaps)
            job.put = lambda _, side=side: side
            if attempt:
                job.tell(OutputsLost(0, (0,), 5.0))
            job.run((0, 0))
        job.run_out()
        tasks = (job.state.stages[1].tasks[number] for number in job.state.stages[1].numbers)
        return [task.input_numbers for task in tasks if task.is_scan and not task.is_void]

    assert files_of(7, [2]) == [[2]]
    assert files_of(7, [1], [1, 2]) == [[1, 2]]
    assert files_of(6, [2]) == [[1, 2]]  # An earlier release must replay the log in the same way.


@pytest.mark.ci
def test_a_flipped_decision_stops_later_attempts_and_moves_the_scan():
    job = contributing(Job(deciding(), lambda attempt, record: attempt, wire=5), lambda n: n)
    job.run((0, 0))
    assert ([("within",), (), ()], [[1]]) == (
        [s.decided for s in job.status().stages],
        scanned(job),
    )
    scan = job.assign((1, 1), "n1")
    job.tell(NodeLost("n0", 5.0))
    job.run((0, 0), "n1")
    assert scan not in job.state.attempts
    job.finish(scan)
    job.run_out()
    assert (("beyond",), [[], [1, 2]]) == (job.status().stages[0].decided, scanned(job))
    assert_exact(job.records())


@pytest.mark.quick
@pytest.mark.parametrize("width", [0, LABELS])
def test_a_scan_task_needs_no_outputs_of_the_stage_before(width):
    job = Job(deciding(), lambda attempt, record: 0, width=width, wire=5)
    job.run((0, 0))
    job.ask_for_sums()
    while job.sums:
        job.tell(job.sums.pop())
    job.run((1, 0), "n1")
    job.tell(NodeLost("n0", 5.0))
    assert [(1, 1)] == job.ready()


@pytest.mark.quick
def test_a_skipped_input_counts_once_when_its_scan_moves():
    job = Job(deciding(), lambda attempt, record: attempt, wire=5, max_failed_inputs=0.4)
    contributing(job, lambda attempt: attempt).run((0, 0))
    failed = Failed(TaskError(ErrorKind.USER, "gone"))
    job.tell(AttemptEnded(job.assign((1, 1)), failed, 5.0))
    assert [0, 1, 0] == [one.skipped for one in job.status().stages]
    job.tell(NodeLost("n0", 5.0))
    job.run((0, 0))
    job.run(job.ready()[0])
    job.tell(AttemptEnded(job.assign((2, 1)), failed, 5.0))
    assert [0, 0, 1] == [one.skipped for one in job.status().stages]
    assert job.state.fatal_error is None


@pytest.mark.quick
def test_contributions_of_the_own_stage_are_in_the_assignment_but_not_in_the_cache_key():
    job = contributing(Job(MAP_REDUCE, lambda attempt, record: 0, wire=5), lambda attempt: 5)
    key = compute_cache_key(job.state, (0, 2))
    job.run((0, 0))
    job.run((0, 1))
    assert [(10, 0)] == [(one.total, one.count) for one in describe_contributions(job.state, 0)]
    assert key == compute_cache_key(job.state.draft(), (0, 2))
    job.run((0, 2))
    assert [(15, 3)] == [(one.total, one.count) for one in describe_contributions(job.state, 1)]
    assert ("blob:same",) * 3 == look_up(job.state, 1, "+size")


@pytest.mark.quick
def test_splits_of_a_label_have_distinct_cache_keys_and_share_one_bundle_range():
    stages = deciding(tasks_min=4, divides=True)
    job = Job(stages, lambda attempt, record: 0, auto=True, wire=5)
    job.run((0, 0))
    job.ask_for_sums()
    job.tell(job.sums.pop())
    assert [(0, 4), (1, 4), (2, 4), (3, 4), (0, 1)] == [t.share for t in job.state.stages[1].tasks]
    assert 5 == len({compute_cache_key(job.state, (1, number)) for number in range(5)})
    [bundle] = decode(describe_bundled_inputs(job.state, (1, 0)).bundles, tuple[Bundle, ...])
    assert (0,) == get_bundles(job.state, 1).contents(bundle.id).starts
