"""Overlapping stages on a model of nodes: they finish in order, within the disk and the memory."""

from collections import Counter
from functools import partial
from itertools import count
from random import Random

import pytest
from msgspec.structs import replace

from peerdisco.messages import GPU, WIRE, Capacity, Input, JobSpec
from peerdisco.node.coordination.scheduling.config import CoordinationConfig
from peerdisco.node.coordination.scheduling.core import CoordinatorCore
from peerdisco.node.coordination.scheduling.eligibility import NodeEligibility
from peerdisco.node.coordination.scheduling.placement import ONE_SLOT, fit_stages, list_needs
from peerdisco.node.coordination.state.log_events import ConsumedReleased, EventBatch, JobPhase
from peerdisco.node.coordination.state.messages import Heartbeat, TaskReport
from peerdisco.node.coordination.state.state import JobState
from peerdisco.node.coordination.state.transitions.apply import apply
from peerdisco.spec.messages.stage_messages import Grouping, StageSpec
from peerdisco.spec.messages.task_messages import (
    ErrorKind,
    Failed,
    Finished,
    InputsLost,
    Output,
    SideResults,
    TaskError,
)
from peerdisco.spec.shuffle.contributions import INFERRED_TYPES
from peerdisco_common.codec import decode, encode
from tests.peerdisco.node.coordination.state.copies import copy_state

pytestmark = pytest.mark.ci

MB, GB = 1 << 20, 1 << 30
FILES, PARTS = 30, 4
ROWS = list(range(FILES * PARTS))
SIZES = {"read": MB // 10, "decode": 10 * MB, "model": 100, "write": 100}
DISK = len(ROWS) * SIZES["decode"] // 10
TICK_S, TICKS_MAX = 0.1, 20_000
STAGES = {
    "read": StageSpec("read", Grouping.SPLIT),
    "decode": StageSpec("decode", Grouping.SPLIT, overlaps=True),
    "model": StageSpec("model", Grouping.SPLIT, gpus=GPU, overlaps=True, gathered_rows=16),
    "write": StageSpec("write", Grouping.SPLIT, overlaps=True, gathered_bytes=1000),
}


class Play:
    """Runs a job whose rows are numbers. Each row of `decode` has the type `type_of(row)`."""

    def __init__(self, *, slots=(4,), disk=100 * GB, memory=16 * GB, wire=WIRE, seed=0, **changes):
        stages = tuple(replace(spec, **changes.get(name, {})) for name, spec in STAGES.items())
        self.spec = JobSpec("j", "me", stages, (), 1, "3.11")
        self.capacities = {f"n{n}": Capacity(size, memory, 1) for n, size in enumerate(slots)}
        self.alive, self.disk, self.random = list(self.capacities), disk, Random(seed)
        self.state, self.now, self.numbers, self.events = JobState(), 0.0, count(), []
        self.running = {node: {} for node in self.alive}
        self.files = {node: {} for node in self.alive}
        self.reports = {node: {} for node in self.alive}
        self.peak_bytes, self.started, self.results = 0, [], {}
        self.type_of = lambda row: 0
        self.ticks_of = lambda task: self.random.randint(1, 3) * (1 + 2 * (task.stage == 2))
        self.error_of = lambda task, known: None
        self.wire = wire
        self.fail_over()
        self.core.start(self.spec, "b3-pack", 0.0, wire=wire)
        self.core.inputs.append([Input(("raw://a",))] * FILES, [""] * FILES, 0.0, is_last=True)

    def fail_over(self):
        self.state = copy_state(self.state)
        config = CoordinationConfig()
        self.core = CoordinatorCore("j", self.state.draft(), lambda _: (), config, self.now)

    def run(self, disturb=lambda: None):
        for _ in range(TICKS_MAX):
            self.now += TICK_S
            for node in self.alive:
                self._work(node)
                for need in dict.fromkeys(reversed(list_needs(self.spec) or [ONE_SLOT])):
                    self._ask(node, need)
            if self.state.ended:
                return [row for (url,) in self.state.results for row in self.results[url]]
            disturb()
        raise AssertionError("the job makes no progress")

    def count_attempts(self, stage):
        return sum(task.stage_name == stage and bool(task.inputs) for task, _ in self.started)

    def list_neighbours(self, stage):
        """The stages that were running on a node whenever a task of `stage` began there."""
        return [beside for task, beside in self.started if task.stage_name == stage]

    def _ask(self, node, need):
        running, capacity = self.running[node], self.capacities[node]
        needs = [task.resources for task, *_ in running.values()] + [need]
        fits = sum(one.gpus for one in needs) <= GPU and len(needs) <= capacity.slots
        fits &= sum(one.memory_bytes for one in needs) <= capacity.memory_bytes
        used = sum(size for _, size, _ in self.files[node].values())
        self.peak_bytes = max(self.peak_bytes, used)
        reports = tuple(TaskReport(*report) for report in self.reports[node].items())
        heartbeat = Heartbeat("j", "s", next(self.numbers), int(fits), (*running,), reports)
        heartbeat = replace(
            heartbeat, wire=self.wire, need=need, usable_bytes=max(0, self.disk - used)
        )
        self.core.queue_heartbeat(node, heartbeat, self.now)
        fitted = fit_stages(self.spec, self.alive, self.capacities, str)
        turn = self.core.turn(self.alive, self.now, self.now, NodeEligibility(stages=fitted))
        self.events += turn.events
        for event in decode(encode(EventBatch(turn.events)), EventBatch).events:
            apply(self.state, event)
        self._obey(node, turn.responses[0].response)

    def _obey(self, node, response):
        running = self.running[node]
        if not response.keep:
            self.reports[node].clear()
        for number in response.unwanted:
            del running[number]
        for url, (task, *_) in list(self.files[node].items()):
            last = dict(response.released).get(task.stage, 0)
            if task.attempt <= last and task.attempt not in response.kept:
                del self.files[node][url]
        for task in response.assignments:
            self.started.append((task, Counter(other.stage_name for other, *_ in running.values())))
            writers = (self.state.task(key) for key in self.state.with_side_results)
            known = max((one.side_results.size for one in writers if one.side_results), default=0)
            running[task.attempt] = task, self.now + TICK_S * self.ticks_of(task), known

    def _work(self, node):
        for number, (task, end, known) in list(self.running[node].items()):
            if end <= self.now:
                del self.running[node][number]
                self.reports[node][number] = self._finish(node, task, known)

    def _finish(self, node, task, known):
        files = {url: file for name in self.alive for url, file in self.files[name].items()}
        if lost := [one.producer for one in task.inputs if task.stage and one.urls[0] not in files]:
            return InputsLost(tuple(lost))
        if error := self.error_of(task, known):
            return Failed(error)
        parts = [[task.task * PARTS + label] for label in range(PARTS)]
        if task.stage:
            rows = [row for one in task.inputs for row in files[one.urls[0]][2]]
            parts = [[(row, known) for row in rows] if task.stage == 2 else rows][: len(rows)]
        outputs = []
        for label, rows in enumerate(parts):
            url = (
                f"blob:{task.attempt}" if task.final else f"segment://{node}/{task.attempt}/{label}"
            )
            size = SIZES[task.stage_name] * len(rows)
            self.files[node][url] = task, size, rows
            self.results[url] = rows
            outputs.append(Output(label, url, size, len(rows)))
        kind = self.type_of(parts[0][0]) if task.stage == 1 and parts else None
        return Finished(
            tuple(outputs),
            bytes_in=sum(one.size for one in task.inputs),
            digest="" if task.final else repr(parts),
            side_results=None
            if kind is None
            else SideResults("", kind, (f"{INFERRED_TYPES}{kind}",)),
            used=b"%d" % known if task.stage == 2 and parts else b"",
        )


def typed(kind=0):
    return [(row, kind) for row in ROWS]


def fail_below(needed, task, known):
    return task.stage == 2 and task.inputs and known < needed and TaskError(ErrorKind.USER, "x")


def overlaps(play, first, second):
    neighbours = play.list_neighbours
    return any(first in one for one in neighbours(second)) or any(
        second in one for one in neighbours(first)
    )


def test_all_stages_overlap_and_keep_their_outputs_on_a_large_disk():
    play = Play()
    assert play.run() == typed()
    assert all(overlaps(play, "model", other) for other in ("read", "decode", "write"))
    assert not any(isinstance(event, ConsumedReleased) for event in play.events)


def test_a_job_of_the_last_release_runs_its_stages_in_turn():
    play = Play(wire=11)
    assert play.run() == typed()
    assert not overlaps(play, "model", "decode")
    assert play.count_attempts("model") == len(ROWS)


@pytest.mark.parametrize("slots", [(1,), (4,), (2, 3)])
@pytest.mark.parametrize("slow", ["", "read", "decode", "model"])
def test_decoded_rows_may_need_ten_times_the_disk(slots, slow):
    play = Play(slots=slots, disk=DISK)
    usual = play.ticks_of
    play.ticks_of = lambda task: 150 if (task.stage_name, task.task) == (slow, 1) else usual(task)
    assert play.run() == typed()
    assert play.peak_bytes <= DISK
    assert {event.stage for event in play.events if isinstance(event, ConsumedReleased)} == {0, 1}
    assert len(slots) > 1 or play.count_attempts("decode") == len(ROWS)


def test_two_stages_that_need_the_gpu_run_in_turn():
    play = Play(decode={"gpus": GPU // 2}, model={"gpus": GPU // 2}, disk=DISK)
    assert play.run() == typed()
    stages = [task.stage for task, _ in play.started if task.resources.gpus]
    assert stages == sorted(stages)


@pytest.mark.parametrize(("model_gb", "decoders"), [(8, 2), (12, 1), (13, 4)])
def test_decoding_leaves_room_for_the_model_or_runs_first(model_gb, decoders):
    play = Play(decode={"memory_bytes": 4 * GB}, model={"memory_bytes": model_gb * GB})
    assert play.run() == typed()
    assert 1 + max(beside["decode"] for beside in play.list_neighbours("decode")) == decoders
    assert overlaps(play, "model", "decode") == (decoders < 4)


def test_only_the_tasks_that_have_used_another_type_run_again():
    play = Play(disk=DISK)
    play.type_of = lambda row: {20: 2, 100: 1}.get(row, 0)
    assert play.run() == typed(2)
    tasks = len(play.state.stages[2].tasks) - 1
    assert tasks < play.count_attempts("model") <= tasks + 20 // 2
    assert play.peak_bytes <= DISK
    assert not play.state.history.warnings


def test_an_error_suspends_its_stage_and_counts_once_the_types_are_final():
    play = Play(disk=DISK)
    play.error_of = partial(fail_below, 1)
    play.run()
    assert (play.state.phase, play.state.error.message) == (JobPhase.DEAD, "x")
    assert play.count_attempts("decode") >= len(ROWS)
    assert play.count_attempts("model") <= 3
    assert play.peak_bytes <= DISK


def test_an_error_that_a_late_type_mends_does_not_count():
    play = Play(disk=DISK)
    play.type_of = lambda row: int(row == 100)
    play.error_of = partial(fail_below, 1)
    assert play.run() == typed(1)
    assert play.peak_bytes <= DISK
    assert not any(stage.failed for stage in play.state.stages)


@pytest.mark.parametrize("seed", range(4))
def test_failovers_lost_nodes_and_late_types_change_no_row(seed):
    random = Random(seed)
    memory = {name: {"memory_bytes": random.choice((0, 0, 4, 9)) * GB} for name in STAGES}
    slots = random.choices((1, 2, 4), k=3)
    play = Play(slots=slots, disk=random.choice((0, DISK, 100 * GB)), seed=seed, **memory)
    kinds = {random.choice(ROWS): kind for kind in range(3)}
    play.type_of = lambda row: kinds.get(row, 0)
    is_strict = random.random() < 0.3
    crash = TaskError(ErrorKind.WORKER_LOST, "crashed")
    play.error_of = lambda task, known: (
        (random.random() < 0.02 and crash) or (is_strict and fail_below(2, task, known))
    )

    def disturb():
        if random.random() < 0.01:
            play.fail_over()
        if random.random() < 0.005 and len(play.alive) > 1:
            play.alive.remove(random.choice(play.alive))
        if random.random() < 0.005:
            play.files[random.choice(play.alive)].clear()

    assert play.run(disturb) == typed(max(kinds.values()))
