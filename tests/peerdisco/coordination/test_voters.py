"""Which voters a group should have."""

from __future__ import annotations

import asyncio
import random
from types import SimpleNamespace

import pytest

from peerdisco.coordination.catalog.job_records import JobRecords
from peerdisco.coordination.scheduling.config import CoordinationConfig
from peerdisco.coordination.state.messages import (
    Form,
    JobRecord,
    RecordState,
    Response,
    ResponseCode,
)
from peerdisco.coordination.voters import VoterUpkeep, choose_voters, plan_voters
from peerdisco_common.codec import decode, encode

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
    group = world.groups["job/job@1"]
    await world.until(lambda: group.voters != first)
    assert {*group.voters} == {*"abcd"} - {first[-1]}


def test_a_healthy_group_is_left_alone():
    assert plan(["n0", "n1", "n2"], [], ALL) is None


def test_a_missing_voter_is_replaced_by_one_that_is_alive():
    chosen = plan(["n0", "n1", "n2"], ["n2"], ["n0", "n1", "n3"])
    assert chosen == ("n0", "n1", "n3")


def test_nobody_leaves_without_a_successor():
    assert plan(["n0", "n1", "n2"], ["n2"], ["n0", "n1"]) is None


def test_one_voter_grows_to_three_when_the_cluster_has_three():
    assert plan(["n0"], [], ["n0", "n1"]) is None
    chosen = plan(["n0"], [], ["n0", "n1", "n2"])
    assert chosen is not None
    assert sorted(chosen) == ["n0", "n1", "n2"]


class Register:
    """The one register that a record lies in, which notes what it has named."""

    def __init__(self, *voters):
        self.version = 1
        self.value = encode(JobRecord(RecordState.ACTIVE, voters, b""))
        self.named: list[tuple[str, ...]] = []
        self.reads = 0

    async def read(self, key):
        del key
        self.reads += 1
        return SimpleNamespace(version=self.version, value=self.value)

    async def compare_and_set(self, key, expected_version, value):
        del key
        if expected_version == self.version:
            self.version, self.value = self.version + 1, value
            self.named.append(decode(value, JobRecord).voters)
        return expected_version < self.version


class Changing:
    """A group that changes its voters when asked, or fails to."""

    def __init__(self, register, *voters):
        self.recoveries = 0
        self.known_commit = (7, 2)
        self.voters = self.electorate = voters
        self.followers: tuple[str, ...] = ()
        self.named_at_change: list[tuple[str, ...]] = []
        self.fails = False
        self._register = register

    async def change_voters(self, voters, *, timeout):
        del timeout
        self.named_at_change.append(decode(self._register.value, JobRecord).voters)
        if self.fails:
            raise TimeoutError
        self.voters = self.electorate = voters


class Willing:
    """Peers that join when asked.

    Attributes:
        told: Whom each was told to be the voters, at first.
        damaged: One that has the group's log and cannot read it.
    """

    def __init__(self):
        self.told: dict[str, tuple[str, ...]] = {}
        self.damaged = ""

    async def call(self, peer, method, body, *, timeout):
        del timeout
        assert method == "job/form"
        form = decode(body, Form)
        assert form.floor == (7, 2), "who forgot the group must not undo anything"
        self.told.setdefault(peer, form.voters)
        return encode(Response(ResponseCode.DAMAGED if peer == self.damaged else ResponseCode.OK))


def upkeep(register, group, alive, peers=None, *, is_new=False):
    ports = SimpleNamespace(
        me="n0",
        registers=register,
        members=SimpleNamespace(
            alive=lambda: alive, wires=dict, without_ephemeral=list, zones=dict
        ),
        rpc=peers or Willing(),
        rng=random.Random(1),
    )
    config = CoordinationConfig(upkeep_interval_s=0.001, voter_missing_s=0.0)
    return VoterUpkeep("j", ports, group, config, is_new=is_new)


async def until(keeper, condition):
    task = asyncio.get_running_loop().create_task(keeper.run())
    async with asyncio.timeout(10):
        while not condition():  # noqa: ASYNC110 - what it waits for are values
            await asyncio.sleep(0.001)
    task.cancel()


async def test_the_pointer_names_old_voters_until_they_are_out():
    """Found by seed 81: one that restarted meanwhile left, and the old ones had no majority."""
    register = Register("n0", "n1", "n2")
    group = Changing(register, "n0", "n1", "n2")
    await until(upkeep(register, group, ["n0", "n1", "n3"]), lambda: len(register.named) == 2)
    assert group.voters == ("n0", "n1", "n3")
    assert {*group.named_at_change[0]} == {"n0", "n1", "n2", "n3"}
    assert register.named[-1] == group.voters


async def test_who_joins_late_is_told_of_the_founders_while_nobody_has_changed_them():
    """The log holds changes only: one that knew no voters could never stand for election."""
    register, peers = Register("n0", "n1", "n2"), Willing()
    keeper = upkeep(register, Changing(register, "n0", "n1", "n2"), ["n0", "n1", "n2"], peers)
    await until(keeper, lambda: len(peers.told) == 2)
    assert peers.told == {"n1": ("n0", "n1", "n2"), "n2": ("n0", "n1", "n2")}
    assert await JobRecords(register).release("j", ["n2"])
    peers = Willing()
    keeper = upkeep(register, Changing(register, "n0", "n1", "n3"), ["n0", "n1", "n3"], peers)
    await until(keeper, lambda: len(peers.told) == 2)
    assert peers.told == {"n1": (), "n3": ()}


async def test_only_voters_that_have_acknowledged_nothing_are_asked_to_join():
    """Hundreds of small jobs at once kept their nodes busy with calls that changed nothing."""
    register, peers = Register("n0", "n1", "n2"), Willing()
    group = Changing(register, "n0", "n1", "n2")
    group.followers = ("n1", "n2")
    checks = []

    def alive():
        checks.append(register.reads)
        return ["n0", "n1", "n2"]

    keeper = upkeep(register, group, [], peers, is_new=True)
    keeper._ports.members.alive = alive
    await until(keeper, lambda: len(checks) > 20)
    assert (peers.told, register.reads) == ({}, 0)
    group.followers = ("n1",)
    await until(keeper, lambda: bool(peers.told))
    assert peers.told == {"n2": ("n0", "n1", "n2")}


async def test_the_pointer_remembers_who_was_left_out():
    """Of all others, whoever has not joined has never voted."""
    register = Register("n0", "n1", "n2")
    job_records = JobRecords(register)
    left_out = []
    for admitted, released in ((("n0", "n3"), []), (("n3", "n2"), []), ((), ["n2"])):
        assert await job_records.admit("j", admitted)
        assert await job_records.release("j", released)
        left_out.append(decode(register.value, JobRecord).left_out)
    assert await job_records.finish("j", RecordState.DONE)
    assert left_out == [(), (), ("n2",)]
    assert decode(register.value, JobRecord).left_out == ("n2",)


async def test_changes_that_fail_leave_nobody_out():
    """Found by seed 7: the third voter had never been asked, and after two attempts to replace a
    dead one nobody dared to ask it."""
    register = Register("n0", "n1", "n2")
    group = Changing(register, "n0", "n1", "n2")
    group.fails = True
    await until(upkeep(register, group, ["n0", "n1", "n3"]), lambda: len(register.named) == 1)
    await until(upkeep(register, group, ["n0", "n1", "n4"]), lambda: len(register.named) == 2)
    assert {*register.named[-1]} == {"n0", "n1", "n2", "n3", "n4"}
    assert decode(register.value, JobRecord).left_out == ()


async def test_a_voter_that_lives_and_cannot_read_its_log_is_replaced():
    register, peers = Register("n0", "n1", "n2"), Willing()
    peers.damaged = "n2"
    group = Changing(register, "n0", "n1", "n2")
    alive = ["n0", "n1", "n2", "n3"]
    await until(upkeep(register, group, alive, peers), lambda: "n2" not in group.voters)
    assert sorted(group.voters) == ["n0", "n1", "n3"]


async def test_the_next_leader_finishes_a_change_that_was_left_half_done():
    register = Register("n0", "n1", "n3", "n2")
    group = Changing(register, "n0", "n1", "n3")
    await until(upkeep(register, group, ["n0", "n1", "n2", "n3"]), lambda: bool(register.named))
    assert register.named[-1] == ("n0", "n1", "n3")


async def test_a_change_that_fails_leaves_everybody_named():
    register = Register("n0", "n1", "n2")
    group = Changing(register, "n0", "n1", "n2")
    group.fails = True
    alive = ["n0", "n1", "n3"]
    await until(upkeep(register, group, alive), lambda: len(group.named_at_change) > 1)
    assert {*register.named[-1]} == {"n0", "n1", "n2", "n3"}
