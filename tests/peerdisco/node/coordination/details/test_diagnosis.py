"""Jobs that are slow for one reason get its sentence, and all others get none."""

import random

import pytest
from msgspec.structs import replace

from peerdisco.messages import Capacity, RunOptions
from peerdisco.node.coordination.details.diagnosis import describe_longest_wait, diagnose
from peerdisco.node.coordination.details.progress import LiveProgress
from peerdisco.node.coordination.details.slot_usage import measure_usage
from peerdisco.node.coordination.scheduling.eligibility import ALL_ELIGIBLE
from peerdisco.node.coordination.state.log_events import AttemptEnded, NodeChecked, StageOpened
from peerdisco.node.coordination.state.messages import Heartbeat, LiveAttempt
from peerdisco.node.coordination.state.snapshots import encode_snapshot
from peerdisco.node.coordination.state.view import job_status
from peerdisco.spec.messages.stage_messages import PlanStep
from peerdisco.spec.messages.task_messages import Finished, Output
from peerdisco.spec.reports.library_notes import PREPARING
from peerdisco.spec.reports.timing import MICROSECONDS, Timing
from tests.peerdisco.node.coordination.details.logged_job import STAGES, Job
from tests.peerdisco.node.coordination.state.copies import copy_state

pytestmark = pytest.mark.ci

NODES = ("n0", "n1", "n2")


class Run(Job):
    """A job on three nodes with two slots each."""

    def __init__(self, tasks=24, stages=STAGES):
        super().__init__(tasks, stages)
        self.now = 0.0
        self.progress = LiveProgress(lambda: dict.fromkeys(NODES, Capacity(2)))
        self.beat()

    def beat(self, nodes=NODES, **said):
        for node in nodes:
            self.progress.on_heartbeat(node, Heartbeat("j", "s", 1, 0, **said))
        self.progress.on_turn(self.state, NODES, ALL_ELIGIBLE, self.now)

    def stage(
        self, work_s, *, records=lambda _: 1000, loading_s=0.0, labels=6, cpu=0, gpu_idle=0, **more
    ):
        """Give each task of the last stage the first free slot, and open the next stage."""
        stage = len(self.state.stages) - 1
        free = {(node, slot): self.now for node in NODES for slot in range(2)}
        outputs = tuple(Output(label, "segment://n/x", 7, 1) for label in range(labels))
        for task in range(len(self.state.stages[stage].tasks)):
            slot = min(free, key=free.get)
            attempt = self.begin(task, slot[0], free[slot], stage=stage)
            phases = loading_s if task < len(free) else 0, 0, work_s(task, slot[0])
            timing = Timing(
                *(int(one * MICROSECONDS) for one in phases), cpu=cpu, gpu_idle=gpu_idle
            )
            free[slot] += sum(phases)
            outcome = Finished(outputs, records(task), 1000, timing=timing, **more)
            self.tell(AttemptEnded(attempt, outcome, free[slot]))
        self.now = max(free.values())
        self.tell(StageOpened(stage + 1, self.now))
        return self

    async def sentence(self):
        self.state = copy_state(self.state)
        found = diagnose(self.progress.add_to_statistics(await self.survey(self.now), self.state))
        return found.text if found else ""


@pytest.mark.quick
async def test_the_busy_slots_and_the_limiting_stage_are_reported():
    run = Run().stage(each(2.5), labels=1).stage(each(30))
    usage = measure_usage(run.progress.add_to_statistics(await run.survey(run.now), run.state))
    assert (usage.busy_slots, usage.slots, usage.stage) == (90 / 40, 6, "reduce")
    assert "it took 30 s of 40 s, with 1 task on 1.0 slots" in usage.text


def each(seconds):
    return lambda task, node: seconds


@pytest.mark.parametrize("spread", [0.0, 0.3, 1.0])
async def test_healthy_jobs_get_no_diagnosis_however_their_tasks_vary(spread):
    draw = random.Random(1)
    for _ in range(40):
        run = Run(draw.choice([6, 12, 40]))
        for _ in range(2):
            run.stage(lambda *_: 10 * draw.lognormvariate(0, spread), loading_s=0.6)
        assert not await run.sentence()


@pytest.mark.quick
async def test_too_few_tasks_are_diagnosed():
    said = await Run().stage(each(1), labels=1).stage(each(30)).sentence()
    assert "reduce has only 1 task where 6 could run at once, and took 30 s" in said
    assert "split its input" in await Run(2).stage(each(30)).sentence()
    assert not await Run(1).stage(each(2)).sentence()
    assert not await Run(3).stage(lambda task, _: 0.5 if task else 45).sentence()


@pytest.mark.quick
async def test_a_long_task_of_a_query_is_pointed_out_unless_its_calls_were_spread():
    query = (
        replace(STAGES[0], plan=(PlanStep("map f", (), (0,), "map"),)),
        *STAGES[1:],
    )

    def one_long(task, _node):
        return 45 if task == 2 else 1

    said = await Run(1, query).stage(each(30)).sentence()
    assert "only 1 task where 6 could run at once, and took 30 s: look for the slowest step" in said
    said = await Run(6, query).stage(one_long).sentence()
    assert "Task 2 of stage map ran alone for 44 s where 6 could run at once" in said
    assert not await Run(6, query).stage(each(30)).sentence()
    assert not await Run(6).stage(one_long).sentence()


@pytest.mark.quick
@pytest.mark.parametrize("slow", [2, 3])
async def test_a_heavy_key_is_named_only_if_its_task_is_the_slow_one(slow):
    run = Run().stage(each(1), heavy_keys=(("'the'", 600),))
    run.stage(lambda n, _: 30 if n == slow else 3, records=lambda n: 16_000 if n == 2 else 1600)
    expected = "The key 'the' has about 60% of the records, so reduce task 2 alone took 30 s"
    assert (await run.sentence()).partition(":")[0] == (expected if slow == 2 else "")


@pytest.mark.quick
async def test_imports_are_named_and_make_no_task_an_outlier():
    run = Run().stage(each(1), loading_s=20)
    assert "Imports and loading took about 20 s of the job's 24 s" in await run.sentence()
    assert not (await run.survey(run.now)).slow


@pytest.mark.quick
@pytest.mark.parametrize("loading_s", [0, 50])
async def test_an_environment_is_named_unless_another_cause_is_as_large(loading_s):
    run = Run()
    run.tell(NodeChecked("n0", f"{PREPARING}installing", False, 1.0))
    run.now = 51.0
    assert "waited 50 s of its 51 s for nodes to build its environment" in await run.sentence()
    run.tell(NodeChecked("n0", "This node is ready", False, run.now))
    said = await run.stage(each(1), loading_s=loading_s).sentence()
    assert not said if loading_s else "waited 50 s of its 55 s" in said


@pytest.mark.quick
@pytest.mark.parametrize(
    ("work_s", "cpu_s", "waits"),
    [(each(10), 0.1, True), (each(10), 3, False), (each(0.2), 0.001, False), (each(10), 0, False)],
)
async def test_tasks_that_wait_long_for_something_outside_are_named(work_s, cpu_s, waits):
    run = Run().stage(work_s, cpu=int(cpu_s * MICROSECONDS))
    said = describe_longest_wait(
        run.progress.add_to_statistics(await run.survey(run.now), run.state)
    )
    assert "map mostly wait" in said and "2.4 s of CPU in 4 min 0 s" in said if waits else not said


@pytest.mark.quick
async def test_the_wait_of_a_gpu_for_its_input_is_reported():
    run = Run().stage(each(2), gpu_idle=MICROSECONDS // 2)
    said = describe_longest_wait(
        run.progress.add_to_statistics(await run.survey(run.now), run.state)
    )
    assert "stage map waited 12 s for its input, and ran its functions for 48 s" in said


@pytest.mark.quick
async def test_one_waiting_task_does_not_make_its_stage_count_as_waiting():
    run = Run().stage(lambda task, _: 0.1 if task else 300, cpu=MICROSECONDS // 10)
    assert not describe_longest_wait(
        run.progress.add_to_statistics(await run.survey(run.now), run.state)
    )


@pytest.mark.quick
async def test_a_slow_node_is_diagnosed():
    run = Run(60).stage(lambda _, node: 10 if node == "n1" else 2)
    assert "Node n1 needs 5 times as long as the others" in await run.sentence()


@pytest.mark.quick
async def test_waiting_for_slots_held_by_other_jobs_is_diagnosed():
    run = Run()
    run.beat(others=2)
    run.now = 40.0
    run.beat()
    said = await run.stage(each(1)).sentence()
    assert "Other jobs held the slots, which cost about 40 s of this job's 44 s" in said


@pytest.mark.quick
async def test_a_job_that_limits_itself_blames_neither_others_nor_its_tasks():
    run = Run(2)
    run.state.spec = replace(run.state.spec, options=RunOptions(max_cores=1))
    run.begin(0, "n0", 0.0)
    run.beat(others=1)
    run.now = 100.0
    assert not await run.sentence()


@pytest.mark.quick
def test_a_task_with_a_backup_counts_once_while_it_runs_and_when_it_is_done():
    def counters():
        status = job_status("j", run.state, coordinator="n0", term=1, voters=())
        return run.progress.add_to_status(status, run.state).stages[0].counters

    run = Run(2)
    for node, count in (("n0", 5), ("n1", 3)):
        attempt = run.begin(0, node, 0.0)
        run.beat([node], live=(LiveAttempt(attempt, (("rows", count),), None),))
    assert counters() == (("rows", 5),)
    run.tell(AttemptEnded(attempt, Finished((), counters=(("rows", 9),)), 1.0))
    assert counters() == (("rows", 9),)


@pytest.mark.quick
def test_a_snapshot_has_the_name_of_a_counter_once():
    run = Run().stage(each(1), counters=(("a long name", 1),))
    assert encode_snapshot(run.state).count(b"a long name") == 1
