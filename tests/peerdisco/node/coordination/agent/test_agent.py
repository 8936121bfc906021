"""One node's agent against coordinators that are played by the test."""

import asyncio
from dataclasses import replace

import msgspec
import pytest

from peerdisco.messages import WIRE, Block, Input
from peerdisco.node.coordination.agent.demand import Demand
from peerdisco.node.coordination.scheduling.config import Policy
from peerdisco.node.coordination.state.messages import (
    Heartbeat,
    HeartbeatResponse,
    Offer,
    Response,
    ResponseCode,
)
from peerdisco.node.coordination.state.record_messages import JobRecord, RecordState
from peerdisco.spec.messages.task_messages import (
    RETURNED,
    Assignment,
    ErrorKind,
    Failed,
    Finished,
    ItemBatch,
)
from peerdisco_common.codec import decode, encode

pytestmark = pytest.mark.ci


class Play:
    """Answers the heartbeats of all jobs with as many assignments as `work` allows."""

    def __init__(self, world, node):
        self.world, self.node = world, node
        self.work: dict[str, int] = {}
        self.seen: list[Heartbeat] = []
        self.given = 0
        self.over: list[str] = []
        self.silent = self.keep = False
        self.leader = ""

    def answer(self, request):
        given = []
        for _ in range(min(request.slots, self.work.get(request.job, 0))):
            self.work[request.job] -= 1
            self.given += 1
            read = (Input(("raw://a",)),)
            given.append(
                Assignment(request.job, "p", 0, "map", self.given, self.given, 0, read, 1, True)
            )
        return HeartbeatResponse(tuple(given), (), request.job in self.over, self.keep)

    async def serve(self, peer, body):
        request = decode(body, Heartbeat)
        self.seen.append(request)
        if self.silent:
            await asyncio.get_running_loop().create_future()
        if self.leader:
            return encode(Response(ResponseCode.NOT_LEADER, b"", self.leader, (self.leader,)))
        return encode(
            Response(ResponseCode.OK, encode(self.answer(request)), self.node, (self.node,))
        )

    async def offer(self, to, job, submitted=1.0, wire=WIRE):
        record = JobRecord(RecordState.ACTIVE, (self.node,), b"")
        await self.world.registers.create(f"job/{job}", encode(record))
        offer = encode(Offer(job, self.node, (self.node,), submitted, wire=wire))
        await self.world.nodes[self.node].call(to, "job/offer", offer)


async def play(world, node="boss"):
    """A node that only plays coordinator."""
    if node not in world.nodes:
        await world.start(node, slots=0)
    played = Play(world, node)
    world.nodes[node].peers.handlers["job/exchange"] = played.serve
    return played


def ran(world, node="n0"):
    return [assignment.job for assignment in world.nodes[node].execution.ran]


async def test_the_slots_of_a_node_are_shared_by_the_jobs(world):
    world.effort = lambda: 0.002
    await world.start("n0", slots=2)
    boss = await play(world)
    world.gates["map"] = asyncio.Event()
    boss.work = {"a": 100, "b": 100}
    await boss.offer("n0", "a")
    await world.until(lambda: ran(world) == ["a", "a"])
    await boss.offer("n0", "b", 2.0)
    world.gates["map"].set()
    await world.until(lambda: len(ran(world)) > 40)
    assert abs(ran(world)[2:40].count("a") - ran(world)[2:40].count("b")) <= 4


async def test_fifo_serves_the_older_job_first(world):
    world.config = replace(world.config, policy=Policy.FIRST_COME)
    world.effort = lambda: 0.002
    await world.start("n0", slots=1)
    boss = await play(world)
    world.gates["map"] = asyncio.Event()
    boss.work = {"old": 10, "new": 10}
    await boss.offer("n0", "new", 2.0)
    await world.until(lambda: ran(world) == ["new"])
    await boss.offer("n0", "old", 1.0)
    world.gates["map"].set()
    await world.until(lambda: len(ran(world)) == 20)
    assert ran(world)[2:12].count("old") >= 9


async def test_never_more_attempts_run_than_there_are_slots(world):
    await world.start("n0", slots=3)
    boss = await play(world)
    world.gates["map"] = asyncio.Event()
    boss.work = dict.fromkeys("abcde", 5)
    for name in boss.work:
        await boss.offer("n0", name)
    await world.until(lambda: len(ran(world)) == 3)
    await asyncio.sleep(0.02)
    assert world.nodes["n0"].coordination.agent.running() == 3
    world.gates["map"].set()
    await world.until(lambda: len(ran(world)) == 25)


async def test_short_attempts_share_heartbeats_and_long_ones_are_handed_back(
    world,
):
    world.config = replace(world.config, slot_work_s=0.2)
    await world.start("n0", slots=1)
    boss = await play(world)
    boss.work = {"short": 300}
    await boss.offer("n0", "short")
    await world.until(lambda: len(ran(world)) == 300)
    assert len(boss.seen) < 100
    world.effort = lambda: 0.25
    boss.work = {"long": 10}
    await boss.offer("n0", "long")
    await world.until(lambda: ran(world).count("long") == 3)
    assert boss.work["long"] == 7


async def test_long_attempts_queued_behind_restored_ones_are_handed_back_soon(world):
    """They were short as far as the node could tell, so they would have waited for each other."""
    world.config = replace(world.config, slot_work_s=0.2)
    await world.start("n0", slots=1)
    boss = await play(world)
    answer = boss.answer

    def patient(request):
        given = answer(request).assignments
        return HeartbeatResponse(tuple(msgspec.structs.replace(a, queued_s_max=1e6) for a in given))

    boss.answer, boss.work = patient, {"cached": 110}
    world.misbehave = lambda _node, _task: Finished((), made_by="earlier")
    world.effort = lambda: 0.0 if len(ran(world)) <= 100 else 1e6
    await boss.offer("n0", "cached")
    await world.until(
        lambda: any(one.outcome == RETURNED for seen in boss.seen for one in seen.reports)
    )


async def test_batches_never_queue_behind_each_other(world):
    await world.start("n0", slots=2)
    boss = await play(world)
    answer, batch = boss.answer, ItemBatch(0, 1, 0, 1.0, Block(1))

    def with_batches(request):
        given = (msgspec.structs.replace(one, batch=batch) for one in answer(request).assignments)
        return HeartbeatResponse(tuple(given))

    boss.answer, boss.work = with_batches, {"map": 30}
    await boss.offer("n0", "map")
    await world.until(lambda: len(ran(world)) == 30)
    assert 2 == max(seen.slots + len(seen.running) for seen in boss.seen)


async def test_a_broken_machine_asks_for_less_and_less_work(world, fails):
    """Regression: a node with a full disk soon failed each task of a large job, and once more."""
    broken: list[Failed | None] = [fails(ErrorKind.NODE, "disk full")]
    world.misbehave = lambda _node, _task: broken[0]
    await world.start("n0", slots=1)
    boss = await play(world)
    boss.work = {"a": 1000}
    await boss.offer("n0", "a")
    await world.until(lambda: ran(world))
    await asyncio.sleep(10 * world.config.pause_min_s)
    assert len(ran(world)) <= 4
    broken[0] = None
    await world.until(lambda: len(ran(world)) > 20)


async def test_a_job_that_fails_everywhere_does_not_starve_other_jobs(world, fails):
    """Its web server is silent, or it wants more memory than there is: others want neither."""
    failure = fails(ErrorKind.NODE, "no answer")
    world.misbehave = lambda _node, task: failure if task.job == "sick" else None
    await world.start("n0", slots=1)
    boss = await play(world)
    boss.work = {"sick": 1000, "well": 30}
    await boss.offer("n0", "sick")
    await world.until(lambda: len(ran(world)) == 3)
    await boss.offer("n0", "well", 2.0)
    await world.until(lambda: ran(world).count("well") == 30)
    assert ran(world).count("sick") <= 6


async def test_outcomes_are_reported_until_a_new_leader_takes_them(world):
    await world.start("n0", slots=1)
    old, new = await play(world, "old"), await play(world, "new")
    world.gates["map"] = asyncio.Event()
    old.work = {"a": 1}
    await old.offer("n0", "a")
    await world.until(lambda: ran(world))
    await world.crash("old")
    world.gates["map"].set()
    await asyncio.sleep(0.02)
    await new.offer("n0", "a")
    await world.until(lambda: any(seen.reports for seen in new.seen))
    assert [report.attempt for report in new.seen[-1].reports or new.seen[-2].reports] == [1]


async def test_a_report_with_the_keep_flag_is_repeated_until_acknowledged(
    world,
):
    await world.start("n0", slots=1)
    boss = await play(world)
    boss.work, boss.keep = {"a": 1}, True
    await boss.offer("n0", "a")
    await world.until(lambda: sum(bool(seen.reports) for seen in boss.seen) == 3)
    boss.keep, told = False, len(boss.seen)
    await world.until(lambda: len(boss.seen) > told)
    await asyncio.sleep(3 * world.config.keepalive_s)
    assert len(boss.seen) == told + 1


async def test_an_offer_of_a_new_leader_ends_the_wait_for_the_old_one(world):
    await world.start("n0", slots=1)
    old, new = await play(world, "old"), await play(world, "new")
    old.silent = True
    new.work = {"a": 1}
    await old.offer("n0", "a")
    await world.until(lambda: old.seen)
    await new.offer("n0", "a")
    await world.until(lambda: ran(world) == ["a"])
    assert len(old.seen) == 1


async def test_a_heartbeat_follows_a_redirect_to_the_leader(world):
    await world.start("n0", slots=1)
    old, new = await play(world, "old"), await play(world, "new")
    old.leader = "new"
    new.work = {"a": 1}
    await old.offer("n0", "a")
    await world.until(lambda: ran(world) == ["a"])


async def test_a_job_that_is_over_is_forgotten_with_its_attempts(world):
    await world.start("n0", slots=2)
    boss = await play(world)
    world.gates["map"] = asyncio.Event()
    boss.work = {"a": 1}
    await boss.offer("n0", "a")
    await world.until(lambda: ran(world))
    boss.over.append("a")
    await boss.offer("n0", "a")
    await world.until(lambda: world.nodes["n0"].execution.forgotten == ["a"])
    assert world.nodes["n0"].coordination.agent.running() == 0
    await boss.offer("n0", "a")
    await asyncio.sleep(0.02)
    assert ran(world) == ["a"]


async def test_a_job_whose_record_is_done_is_forgotten(world):
    await world.start("n0", slots=1)
    boss = await play(world)
    world.gates["map"] = asyncio.Event()
    boss.work = {"a": 1}
    await boss.offer("n0", "a")
    await world.until(lambda: ran(world))
    done = JobRecord(RecordState.DONE, ("boss",), b"")
    await world.registers.compare_and_set("job/a", 1, encode(done))
    await world.crash("boss")
    world.gates["map"].set()
    await world.until(lambda: world.nodes["n0"].execution.forgotten == ["a"])


async def test_segments_are_swept_if_the_end_of_their_job_was_missed(world):
    world.config = replace(world.config, garbage_interval_s=0.01)
    await world.start("n0")
    node = world.nodes["n0"]
    node.execution.segments["gone", "x"] = {}
    await world.until(lambda: "gone" in node.execution.forgotten)


async def test_a_file_that_cannot_be_deleted_stops_no_node(world):
    """Regression: every node deletes at the end of every job, so it was all of them."""
    world.config = replace(world.config, garbage_interval_s=0.01)
    await world.start("n0")
    node = world.nodes["n0"]
    node.execution.segments["gone", "x"] = {}
    node.execution.refusals = 2
    node.coordination.agent.over("gone")
    await world.until(lambda: "gone" in node.execution.forgotten)
    assert node.machine.is_running


async def test_a_job_without_a_coordinator_leaves_the_slots_to_others(world):
    world.config = replace(world.config, policy=Policy.FIRST_COME, ask_timeout_s=0.02)
    await world.start("n0", slots=1)
    gone, boss = await play(world, "gone"), await play(world)
    gone.silent, boss.work = True, {"new": 3}
    await gone.offer("n0", "old")
    await world.until(lambda: gone.seen)
    await world.crash("gone")
    await boss.offer("n0", "new", 2.0)
    await world.until(lambda: ran(world) == ["new"] * 3)


async def test_a_job_that_was_out_of_reach_for_long_is_taken_up_again(world):
    """Regression: the node ended instead, and would have taken no offer of it any more."""
    world.config = replace(world.config, ask_timeout_s=0.01, give_up_s=0.05)
    await world.start("n0", slots=1)
    boss = await play(world)
    boss.leader = "nobody"
    await boss.offer("n0", "a")
    await world.until(lambda: boss.seen)
    await world.until(lambda: not world.nodes["n0"].coordination.agent._jobs)
    boss.leader, boss.work = "", {"a": 1}
    await boss.offer("n0", "a")
    await world.until(lambda: ran(world) == ["a"])


async def test_the_end_of_a_task_does_not_wake_every_waiting_job(world, monkeypatch):
    """Regression: each of 1,000 queued jobs looked at all others, which took over a second."""
    looks = 0
    share = Demand.count_attempts_to_request

    def look(self, job):
        nonlocal looks
        looks += 1
        return share(self, job)

    monkeypatch.setattr(Demand, "count_attempts_to_request", look)
    await world.start("n0", slots=1)
    boss = await play(world)
    boss.work = {f"job-{number}": 1 for number in range(60)}
    for name in boss.work:
        await boss.offer("n0", name)
    await world.until(lambda: len(ran(world)) == 60)
    assert looks < 60 * 20


async def test_jobs_retained_for_their_outputs_do_not_count_towards_the_job_limit(
    world, monkeypatch
):
    """Regression: a thousand temporary results, or recently dead jobs, stopped the cluster."""
    monkeypatch.setattr("peerdisco.node.coordination.agent.agent.JOBS_MAX", 3)
    await world.start("n0", slots=1)
    boss = await play(world)
    async with asyncio.timeout(20):
        for name in "abcde":
            boss.work[name] = 1
            while name not in ran(world):  # coordinators repeat their offers
                await boss.offer("n0", name)
                await asyncio.sleep(0.01)
    assert not world.nodes["n0"].execution.forgotten


async def test_a_job_whose_tasks_grow_long_does_not_keep_a_new_one_waiting_for_all_of_them(world):
    world.config = replace(world.config, slot_work_s=0.2)
    await world.start("n0", slots=1)
    boss = await play(world)
    boss.work = {"old": 300}
    await boss.offer("n0", "old")
    await world.until(lambda: len(ran(world)) > 150)
    world.effort = lambda: 0.25
    before = len(ran(world))
    boss.work["new"] = 1
    await boss.offer("n0", "new", 2.0)
    await world.until(lambda: "new" in ran(world))
    assert ran(world)[before:].index("new") < 8


async def test_the_second_stage_of_a_job_of_short_tasks_is_shared_by_idle_nodes(world, pack):
    """Regression: one node took all of it, as it might have been short, and the others waited."""
    for name in ("n0", "n1", "n2"):
        await world.start(name, slots=1)
    world.gates["reduce"] = asyncio.Event()
    await world.nodes["n0"].jobs.submit(pack(inputs=("raw://a b c",) * 60))

    def reducing():
        return [
            name
            for name, node in world.nodes.items()
            if any(one.stage_name == "reduce" for one in node.execution.ran)
        ]

    await world.until(lambda: len(reducing()) == 2)


async def test_a_paused_node_finishes_its_tasks_and_requests_no_others(world):
    await world.start("n0", slots=2)
    boss = await play(world)
    world.gates["map"] = asyncio.Event()
    boss.work = {"a": 6}
    await boss.offer("n0", "a")
    await world.until(lambda: len(ran(world)) == 2)
    world.nodes["n0"].pauses.change("new disk")
    world.gates["map"].set()
    await world.until(lambda: not world.nodes["n0"].coordination.agent.running())
    await boss.offer("n0", "a")
    await asyncio.sleep(0.1)
    assert 2 == len(ran(world))
    world.nodes["n0"].pauses.change(None)
    await world.until(lambda: len(ran(world)) == 6)


async def test_a_node_gains_and_loses_slots_amid_a_job(world):
    await world.start("n0", slots=1)
    node, boss = world.nodes["n0"], await play(world)
    first = world.gates["map"] = asyncio.Event()
    boss.work = {"a": 6}
    await boss.offer("n0", "a")
    await world.until(lambda: len(ran(world)) == 1)
    node.execution.slots = 3
    node.coordination.agent.demand.adapt()
    await world.until(lambda: len(ran(world)) == 3)
    node.execution.slots = 1
    node.coordination.agent.demand.adapt()
    second = world.gates["map"] = asyncio.Event()
    first.set()
    await world.until(lambda: len(ran(world)) == 4)
    await asyncio.sleep(0.1)
    assert 4 == len(ran(world))
    second.set()
    await world.until(lambda: len(ran(world)) == 6)


async def test_a_job_uses_the_nodes_that_are_not_paused(world, pack):
    await world.start("n0", "n1", "n2")
    for name in ("n0", "n1"):
        world.nodes[name].pauses.change("new disk")
    handle = await world.nodes["n0"].jobs.submit(pack())
    status = await world.nodes["n0"].jobs.wait(handle.name, since=1 << 53, timeout_s=20.0)
    assert "ready" == status.status
    assert [] == ran(world, "n0") + ran(world, "n1")


async def test_a_job_says_that_it_waits_for_paused_nodes(world, pack):
    await world.start("n0", "n1")
    for name in ("n0", "n1"):
        world.nodes[name].pauses.change("new disk")
    jobs = world.nodes["n0"].jobs
    handle = await jobs.submit(pack())
    status = await jobs.wait(handle.name, since=1 << 53, timeout_s=9.0)
    warnings = [event.message for event in status.events if "are paused" in event.message]
    assert ("active", 1) == (status.status, len(warnings))
    world.nodes["n1"].pauses.change(None)
    assert "ready" == (await world.ended("n0", handle.name)).status
