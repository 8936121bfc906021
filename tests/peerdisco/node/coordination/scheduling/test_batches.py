"""How a coordinator cuts items into batches, on a modelled cluster in virtual time."""

import random
from heapq import heappop, heappush
from itertools import count

import pytest

from peerdisco.messages import WIRE, Block, JobSpec, RunOptions
from peerdisco.node.coordination.scheduling import batches
from peerdisco.node.coordination.scheduling.config import CoordinationConfig
from peerdisco.node.coordination.scheduling.core import CoordinatorCore
from peerdisco.node.coordination.state.log_events import EventBatch, JobPhase
from peerdisco.node.coordination.state.messages import AddItems, Heartbeat, TaskReport
from peerdisco.node.coordination.state.parts import items
from peerdisco.node.coordination.state.state import JobState
from peerdisco.node.coordination.state.transitions.apply import apply
from peerdisco.spec.messages.stage_messages import Grouping, StageSpec
from peerdisco.spec.messages.task_messages import ErrorKind, Failed, Finished, Output, TaskError
from peerdisco_common.codec import decode, encode
from tests.peerdisco.node.coordination.state.copies import copy_state

NODES = ["n0", "n1", "n2"]
SLOTS = 3
WIDTH = len(NODES) * SLOTS
TASK_S = 0.01
CRASH = Failed(TaskError(ErrorKind.WORKER_LOST, "the worker process was killed by SIGSEGV"))


class Cluster:
    """Nodes whose tasks take `seconds(item)` for each item, and crash at some."""

    def __init__(self, sizes, seconds, *, crashes=lambda _: False, is_open=False, **options):
        self.seconds, self.crashes = seconds, crashes
        self.now, self.numbers = 0.0, count(1)
        self.state = JobState()
        self.running = {node: [] for node in NODES}
        self.reports = {node: [] for node in NODES}
        self.ends = []
        self.begun = []
        self.widest = 0
        self.elect()
        spec = JobSpec(
            *("j", "me", (StageSpec("map", Grouping.SPLIT),), (), 1, "3.11"),
            blocks=tuple(map(Block, sizes)),
            is_open=is_open,
            options=RunOptions(**options),
        )
        self.core.start(spec, "b3-pack", 0.0, wire=WIRE)

    def elect(self):
        self.state = copy_state(self.state)
        config = CoordinationConfig()
        self.core = CoordinatorCore("j", self.state.draft(), lambda _: (), config, self.now)

    def step(self):
        for node in NODES:
            running, reports = tuple(self.running[node]), tuple(self.reports[node])
            beat = Heartbeat(
                "j", "s", next(self.numbers), SLOTS - len(running), running, reports, WIRE
            )
            self.core.queue_heartbeat(node, beat, self.now)
        turn = self.core.turn(NODES, self.now, self.now)
        for event in decode(encode(EventBatch(turn.events)), EventBatch).events:
            apply(self.state, event)
        for due in turn.responses:
            assert not due.response.keep, "a client waits for each result"
            self.reports[due.node].clear()
            for one in due.response.assignments:
                self.begin(due.node, one)
        self.widest = max(self.widest, len(self.ends))
        if self.state.ended:
            return
        self.now = self.ends[0][0] if self.ends else self.now + 0.5
        if len(self.begun) == 1 and turn.again_at is not None:
            self.now = min(self.now, turn.again_at)
        while self.ends and self.ends[0][0] <= self.now:
            _, attempt, node, outcome = heappop(self.ends)
            self.running[node].remove(attempt)
            self.reports[node].append(TaskReport(attempt, outcome))

    def begin(self, node, assignment):
        batch, took, done = assignment.batch, 0.0, 0
        assert batch.skip + batch.count <= batch.block.count
        self.begun.append(batch)
        outcome = None
        while done < batch.count and took < batch.slice_s and outcome is None:
            outcome = CRASH if self.crashes(batch.first + done) else None
            took, done = took + self.seconds(batch.first + done), done + 1
        output = Output(0, f"blob:{batch.first}+{done}", 1, done)
        outcome = outcome or Finished((output,), done, done, work_s=took)
        self.running[node].append(assignment.attempt)
        heappush(self.ends, (self.now + took + TASK_S, assignment.attempt, node, outcome))

    def run(self, until=lambda: False):
        while not self.state.ended and not until():
            self.step()
        return self

    def check(self, total):
        """Each item has one result, and the job's results are in their order."""
        assert self.state.phase is JobPhase.READY
        done = sorted(self.state.items.done, key=lambda one: one.first)
        assert [n for one in done for n in range(one.first, one.first + one.count)] == [
            *range(total)
        ]
        urls = [(f"blob:{one.first}+{one.count}",) for one in done if not one.error]
        assert list(self.state.results) == urls


def test_a_million_items_of_a_microsecond_take_few_tasks():
    cluster = Cluster([250_000] * 4, lambda _: 1e-6).run()
    cluster.check(1_000_000)
    assert len(cluster.begun) < 40


def test_many_quick_items_take_one_trial_task_plus_one_task_per_slot():
    cluster = Cluster([100_000], lambda _: 1e-7).run()
    cluster.check(100_000)
    assert len(cluster.begun) == 1 + WIDTH


@pytest.mark.quick
def test_very_many_slow_items_leave_the_slots_idle_only_for_a_moment():
    cluster = Cluster([100_000], lambda _: 3600)
    cluster.run(lambda: len(cluster.begun) > 1)
    assert cluster.widest == WIDTH
    assert max(end for end, *_ in cluster.ends) < 3600.5
    cluster.run(lambda: cluster.now > 3 * 3600)
    assert {0, 1, 2} <= {one.first for one in cluster.state.items.done}


def test_the_remainder_of_a_trial_is_one_batch_if_its_items_fit():
    cluster = Cluster([10_000], lambda _: 0.005).run()
    cluster.check(10_000)
    assert sum(one.first < batches.TRIAL_ITEMS for one in cluster.begun) == 2


@pytest.mark.ci
def test_items_of_an_hour_run_side_by_side_and_once():
    cluster = Cluster([WIDTH], lambda _: 3600).run()
    cluster.check(WIDTH)
    assert cluster.now < 3601
    assert len(cluster.begun) == WIDTH


@pytest.mark.ci
def test_all_slots_finish_together():
    cluster = Cluster([2000], lambda _: 0.02).run()
    cluster.check(2000)
    assert cluster.now < 1.05 * 2000 * 0.02 / WIDTH


@pytest.mark.ci
def test_slow_items_after_quick_ones_are_spread_after_the_first_slow_batch():
    cluster = Cluster([50_000 + WIDTH], lambda item: 1e-6 if item < 50_000 else 3600).run()
    cluster.check(50_000 + WIDTH)
    assert cluster.now < 2 * 3600 + 10


def test_the_tasks_of_a_long_job_are_bounded(monkeypatch):
    monkeypatch.setattr(batches, "DOUBLING_TASKS", 20)
    cluster = Cluster([100_000], lambda _: 10).run()
    cluster.check(100_000)
    assert len(cluster.begun) < 500
    assert cluster.now < 1.02 * 100_000 * 10 / WIDTH


@pytest.mark.ci
def test_max_cores_limits_the_running_batches():
    assert Cluster([500], lambda _: 0.1, max_cores=2).run().widest == 2


def test_quick_items_do_not_add_up_to_a_timeout():
    cluster = Cluster([1000], lambda _: 0.01, timeout_s=0.2).run()
    assert all(one.slice_s <= 0.1 and one.count <= 5 for one in cluster.begun)


@pytest.mark.quick
def test_a_crash_belongs_to_its_item():
    cluster = Cluster([20_000], lambda _: 1e-5, crashes=(7, 12_345).__contains__).run()
    cluster.check(20_000)
    errors = {one.first: one.error.message for one in cluster.state.items.done if one.error}
    assert errors == dict.fromkeys((7, 12_345), CRASH.error.message)


@pytest.mark.ci
def test_a_job_whose_items_all_crash_ends_early():
    cluster = Cluster([1_000_000], lambda _: 0.05, crashes=lambda _: True).run()
    assert cluster.state.phase is JobPhase.DEAD
    assert "have lost their worker" in cluster.state.error.message
    assert "SIGSEGV" in cluster.state.error.message
    assert cluster.now < 30


@pytest.mark.parametrize("many", [1, batches.MANY_ITEMS])
@pytest.mark.parametrize("seed", range(6))
def test_each_item_has_one_result_whoever_coordinates(seed, many, monkeypatch):
    monkeypatch.setattr(batches, "MANY_ITEMS", many)
    draws = random.Random(seed)
    sizes = [draws.choice((1, 7, 300)) for _ in range(draws.randint(1, 6))]
    seconds = [draws.choice((1e-4,) * 20 + (0.3, 5)) for _ in range(sum(sizes))]
    crashes = draws.choices(range(sum(sizes)), k=2).__contains__
    cluster = Cluster(sizes, seconds.__getitem__, crashes=crashes)
    while not cluster.state.ended:
        cluster.step()
        if draws.random() < 0.3 and not cluster.state.ended:
            cluster.elect()
    cluster.check(sum(sizes))


@pytest.mark.ci
def test_a_job_without_items_is_ready_at_once():
    Cluster([], lambda _: 1).run().check(0)


@pytest.mark.ci
def test_new_calls_of_an_open_job_are_spread_although_earlier_ones_were_quick():
    cluster = Cluster([1], lambda item: 100 if item else 1e-6, is_open=True)
    cluster.run(lambda: cluster.now > 1)
    cluster.core.inputs.add_items(AddItems("j", 1, (Block(WIDTH),), close=True), 0.0)
    cluster.run().check(1 + WIDTH)
    assert cluster.now < 103


@pytest.mark.quick
def test_add_items_is_idempotent_and_ignored_after_the_job_closes():
    cluster = Cluster([2], lambda _: 1, is_open=True)
    for _ in range(2):
        cluster.core.inputs.add_items(AddItems("j", 2, (Block(3),)), 0.0)
    cluster.run()
    assert cluster.now > batches.IDLE_S
    cluster.core.inputs.add_items(AddItems("j", 5, (Block(1),)), 0.0)
    cluster.step()
    cluster.check(5)


@pytest.mark.quick
def test_a_full_job_closes(monkeypatch):
    monkeypatch.setattr(items, "OPEN_BYTES_MAX", 10)
    cluster = Cluster([], lambda _: 1, is_open=True)
    for first in range(3):
        cluster.core.inputs.add_items(AddItems("j", first, (Block(1, data=b"123456"),)), 0.0)
    cluster.run().check(2)
    assert cluster.now < batches.IDLE_S
