"""Which voters a group should have."""

import asyncio
import random
from dataclasses import replace

import pytest

from peerdisco.node.coordination.replica import JobReplica, command
from peerdisco.node.coordination.state.log_events import CoordinatorElected
from peerdisco.node.coordination.state.messages import Form
from peerdisco.node.coordination.state.record_messages import JobRecord, RecordState
from peerdisco.node.coordination.voters import VoterUpkeep, choose_voters, plan_voters
from peerdisco_common.codec import decode, encode
from tests.peerdisco.node.coordination.world import RAFT

pytestmark = pytest.mark.ci

ALL = ["n0", "n1", "n2", "n3", "n4"]
OWN_ZONES = {node: node for node in ALL}


def plan(voters, missing, alive):
    return plan_voters(voters[0], voters, missing, alive, OWN_ZONES, 3, random.Random(1))


def test_a_new_group_begins_with_this_node_and_has_three_voters():
    chosen = choose_voters("n1", ALL, ALL, OWN_ZONES, 3, random.Random(1))
    assert chosen[0] == "n1"
    assert len(set(chosen)) == 3


@pytest.mark.parametrize("alive", [["n1"], ["n0", "n1"]])
def test_a_small_cluster_has_one_voter(alive):
    assert choose_voters("n1", alive, alive, OWN_ZONES, 3, random.Random(1)) == ("n1",)


def test_nodes_that_seem_dead_still_count_as_voters_where_no_others_are():
    """Found by seed 89: a job named one node, which nobody reached, and could begin nowhere."""
    chosen = choose_voters("n1", ["n0", "n1"], ["n0", "n1", "n2"], OWN_ZONES, 3, random.Random(1))
    assert chosen == ("n1", "n0", "n2")
    alone = choose_voters("n1", ["n1"], ["n0", "n1", "n2"], OWN_ZONES, 3, random.Random(1))
    assert sorted(alone) == ["n0", "n1", "n2"]
    enough = choose_voters("n1", ["n1", "n3", "n4"], ALL, OWN_ZONES, 3, random.Random(1))
    assert sorted(enough) == ["n1", "n3", "n4"]


@pytest.mark.parametrize("seed", range(10))
def test_voters_store_data_and_are_in_different_zones_while_there_are_enough(seed):
    def chosen(me, zones, alive=ALL):
        return choose_voters(me, alive, ALL, zones, 3, random.Random(seed))

    assert sorted(chosen("n0", {"n2": "a", "n3": "a", "n4": "a"})) == ["n2", "n3", "n4"]
    zones = {"n0": "a", "n1": "a", "n2": "b", "n3": "b", "n4": "c"}
    assert chosen("n1", zones)[0] == "n1"
    assert sorted(map(zones.get, chosen("n1", zones))) == ["a", "b", "c"]
    assert sorted(chosen("n0", {"n3": "a", "n4": "a"})) == ["n0", "n3", "n4"]
    assert sorted(chosen("n0", {"n0": "a", "n1": "b", "n4": "c"}, ALL[:2])) == ["n0", "n1", "n4"]


def test_the_only_voter_is_a_node_that_stores_data():
    assert choose_voters("n1", ALL[:2], ALL[:2], {"n0": "a"}, 3, random.Random(1)) == ("n0",)


@pytest.mark.parametrize("seed", range(10))
def test_a_successor_stores_data_and_is_in_another_zone_if_there_is_one(seed):
    def successor(zones):
        alive = ["n0", "n1", "n3", "n4", "n5"]
        return plan_voters("n0", ALL[:3], ["n2"], alive, zones, 3, random.Random(seed))[-1]

    assert successor({"n0": "a", "n1": "b", "n3": "a", "n4": "c"}) == "n4"
    assert successor({"n0": "a", "n1": "b", "n3": "a"}) == "n3"


async def test_a_job_sent_to_a_node_without_data_lives_on_nodes_with_data(world, pack):
    world.zones = dict.fromkeys("xyz")
    await world.start(*"abcdxyz")
    world.gates["map"] = asyncio.Event()
    first = (await world.nodes["x"].jobs.submit(pack())).voters
    assert {*first} < {*"abcd"}
    await world.crash(first[-1])
    await world.until(lambda: world.voters() and first[-1] not in world.voters())
    assert {*world.voters()} == {*"abcd"} - {first[-1]}


def test_a_healthy_group_is_left_alone():
    assert plan(["n0", "n1", "n2"], [], ALL) is None


def test_a_missing_voter_is_replaced_by_one_that_is_alive():
    chosen = plan(["n0", "n1", "n2"], ["n2"], ["n0", "n1", "n3"])
    assert chosen == ("n0", "n1", "n3")


def test_a_voter_is_not_removed_without_a_replacement():
    assert plan(["n0", "n1", "n2"], ["n2"], ["n0", "n1"]) is None


def test_one_voter_grows_to_three_when_the_cluster_has_three():
    assert plan(["n0"], [], ["n0", "n1"]) is None
    chosen = plan(["n0"], [], ["n0", "n1", "n2"])
    assert chosen is not None
    assert sorted(chosen) == ["n0", "n1", "n2"]


FOUNDERS = ("n0", "n1", "n2")


class Led:
    """A group that n0 leads without a coordinator, so that the test runs its upkeep.

    Attributes:
        asked: The last request to join that n0 sent to each node after the group was formed.
    """

    def __init__(self, world):
        self.world, self.asked = world, {}

    async def form(self, *others, joined=("n1", "n2")):
        """Start the founders and other nodes. Of the followers, only those `joined` have it."""
        world = self.world
        await world.start_storage()
        await world.start(*FOUNDERS, *others)
        await world.records.create("job@1", JobRecord(RecordState.ACTIVE, FOUNDERS, b""))
        self.node = node = world.nodes["n0"]
        for name in joined:
            await node.call(name, "job/join", encode(Form("job@1", FOUNDERS, campaign=False)))
        groups = node.remote(node.groups)
        self.group = await groups.create("job/job@1", FOUNDERS, JobReplica(), campaign=True)
        await world.until(world.leader)
        await node.do(self.group.propose(command([CoordinatorElected("n0", 1, 0.0)]), timeout=1.0))
        await world.until(lambda: len(self.group.followers) == len(joined))
        for other in world.living():
            self._note_requests(other.name, other.peers.handlers)

    def _note_requests(self, name, handlers):
        serve = handlers["job/join"]

        async def noted(peer, body):
            if peer == "n0":
                self.asked[name] = decode(body, Form)
            return await serve(peer, body)

        handlers["job/join"] = noted

    def keep_up(self, *, is_new=False):
        config = replace(self.world.config, commit_timeout_s=0.05)
        upkeep = VoterUpkeep("job@1", self.node.ports, self.group, config, is_new=is_new)
        return self.world.spawn(self.node.do(upkeep.run()))

    async def until_recorded(self, *voters):
        """Wait until the job record lists these voters and no others; returns the record."""

        async def is_recorded():
            return sorted(voters) == sorted((await self.world.records.read("job@1")).voters)

        await self.world.until(is_recorded)
        return await self.world.records.read("job@1")


@pytest.fixture
def led(world):
    return Led(world)


async def test_the_record_lists_old_voters_until_the_change_is_committed(world, led):
    """Found by seed 81: one that restarted meanwhile left, and the old ones had no majority."""
    await led.form("n3")
    await world.crash("n2")
    delay = world.lose(RAFT)
    led.keep_up()
    await world.until(lambda: led.group.is_changing)
    assert {*(await world.records.read("job@1")).voters} == {*FOUNDERS, "n3"}
    delay.end()
    await led.until_recorded("n0", "n1", "n3")
    assert sorted(led.group.all_voters) == ["n0", "n1", "n3"]


async def test_a_late_voter_receives_the_initial_voters_while_they_are_unchanged(world, led):
    """The log holds changes only: one that knew no voters could never stand for election."""
    await led.form("n3", joined=["n1"])
    known = led.group.known_commit
    led.keep_up()
    await world.until(lambda: "n2" in led.group.followers)
    assert led.asked["n2"].voters == FOUNDERS
    assert led.asked["n2"].floor == known, "a node that forgot the group must undo nothing"
    await world.crash("n2")
    await led.until_recorded("n0", "n1", "n3")
    assert led.asked["n3"].voters == ()
    assert led.asked["n3"].floor >= known > (0, 0)


async def test_a_late_voter_does_not_receive_the_initial_voters_after_a_change(world, led):
    await led.form(joined=["n1"])
    await world.records.admit("job@1", ("n3",))
    led.keep_up()
    await world.until(lambda: led.asked)
    assert led.asked["n2"].voters == ()


async def test_only_voters_that_have_acknowledged_nothing_are_asked_to_join(world, led):
    """Regression: hundreds of small jobs kept nodes busy with calls that changed nothing."""
    await led.form(joined=["n1"])
    upkeep = led.keep_up(is_new=True)
    await world.until(lambda: "n2" in led.group.followers)
    assert {name: form.voters for name, form in led.asked.items()} == {"n2": FOUNDERS}
    upkeep.cancel()
    world.calls.clear()
    led.keep_up(is_new=True)
    await asyncio.sleep(20 * world.config.upkeep_interval_s)
    assert not world.calls


async def test_the_record_remembers_removed_voters(world):
    """Of all others, whoever has not joined has never voted."""
    await world.start("n0")
    job_records, left_out = world.records, []
    await job_records.create("j", JobRecord(RecordState.ACTIVE, FOUNDERS, b""))
    for admitted, released in ((("n0", "n3"), []), (("n3", "n2"), []), ((), ["n2"])):
        assert await job_records.admit("j", admitted)
        assert await job_records.release("j", released)
        left_out.append((await job_records.read("j")).left_out)
    assert await job_records.finish("j", RecordState.DONE)
    assert left_out == [(), (), ("n2",)]
    assert (await job_records.read("j")).left_out == ("n2",)


async def test_failed_changes_remove_no_voter_from_the_record(world, led):
    """Found by seed 7: the third voter had never been asked, and after two attempts to replace a
    dead one nobody dared to ask it."""
    await led.form("n3")
    await world.crash("n2")
    world.lose(RAFT)
    led.keep_up()
    await led.until_recorded(*FOUNDERS, "n3")
    await world.crash("n3")
    await world.start("n4")
    record = await led.until_recorded(*FOUNDERS, "n3", "n4")
    assert record.left_out == ()


async def test_a_voter_that_lives_and_cannot_read_its_log_is_replaced(world, led):
    await led.form("n3")
    await world.crash("n2")
    world.damage_log("n2")
    await asyncio.sleep(0.1)
    await world.start("n2")
    led.keep_up()
    await led.until_recorded("n0", "n1", "n3")
    assert sorted(led.group.all_voters) == ["n0", "n1", "n3"]


async def test_the_next_leader_finishes_a_change_that_was_left_half_done(world, led):
    await led.form("n3")
    await led.node.call("n3", "job/join", encode(Form("job@1", (), campaign=False)))
    await world.records.admit("job@1", ("n3",))
    await led.node.do(led.group.change_voters(("n0", "n1", "n3"), timeout=1.0))
    led.keep_up()
    await led.until_recorded("n0", "n1", "n3")


async def test_a_failed_change_leaves_old_and_new_voters_in_the_record(world, led):
    await led.form("n3")
    await world.crash("n2")
    world.lose(RAFT)
    led.keep_up()
    await asyncio.sleep(0.5)
    assert world.calls.count(("n0", "n3", "job/join")) > 1, "it has tried more than once"
    assert {*(await world.records.read("job@1")).voters} == {*FOUNDERS, "n3"}


async def test_a_group_grows_to_three_voters_and_replaces_dead_ones_one_by_one(world, pack):
    """Nothing that was committed is lost on the way, and the record follows."""
    await world.start_storage()
    await world.start("a")
    world.gates["map"] = asyncio.Event()
    await world.nodes["a"].jobs.submit(pack())
    await world.start("b", "c")

    async def is_settled():
        alive, groups = world.members().keys(), world.members().values()
        record = await world.records.read("job@1")
        lists = [record.voters, *(group.all_voters for group in groups)]
        is_joint = any(group.core.configuration.outgoing for group in groups)
        return not is_joint and len(alive) == 3 and all(alive == {*voters} for voters in lists)

    for newcomer in "def":
        await world.until(is_settled)
        await world.crash(world.leader())
        await world.start(newcomer)
    await world.until(is_settled)
    world.gates["map"].set()
    status = await world.ended("f", "job@1")
    assert await world.counts(status) == {"a": 2, "b": 2, "c": 1}
    assert sum("Took over" in event.message for event in status.events) == 3
