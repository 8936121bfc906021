"""Groups in the long run: recovered by force, led in turns, joined again, folded away."""

import asyncio
import itertools
from collections.abc import Callable

import pytest

from peerdisco_election import Dropped, NotLeader, Unknown
from tests.election.nodes import Net

MakeNet = Callable[..., Net]


@pytest.mark.quick
async def test_forced_recovery_revives_a_group_without_a_majority(
    make_net,
):
    """With all that the kept node has; the others may join again, as new members."""
    net = make_net()
    async with net.running("abc"):
        groups = await net.form("abc")
        await groups["c"].propose(b"kept", timeout=9)
        with pytest.raises(Dropped):
            await net.nodes["a"].recover("g", timeout=9)
        await net.until(lambda: net.machines["a", "g"].words == [b"kept"])
        net.kill("b")
        net.kill("c")
        await net.until(lambda: groups["a"].leader is None)
        recovery = await net.nodes["a"].recover("g", timeout=9)
        assert (1, ("b", "c")) == (recovery.number, recovery.lost)
        assert 2 == await groups["a"].propose(b"alone", timeout=9)
        net.kill("a")
        groups["a"] = net.start("a").open("g", net.machine("a"))
        await groups["a"].wait_for_leader(timeout=9)
        assert (1, recovery) == (groups["a"].status().recoveries, groups["a"].status().recovery)
        for name in "bc":
            groups[name] = net.start(name).open("g", net.machine(name))
        await net.until(lambda: all(groups[name].superseded for name in "bc"))
        assert groups["a"].is_leader
        for name in "bc":
            groups[name] = await net.nodes[name].create("g", [], net.machine(name), recoveries=1)
        await groups["a"].change_voters("abc", timeout=9)
        assert 3 == await groups["a"].propose(b"together", timeout=9)
        await net.until(lambda: len(net.machines["b", "g"].words) == 3)
        assert [b"kept", b"alone", b"together"] == net.machines["b", "g"].words
        net.kill("a")
        leader = await net.leader({name: groups[name] for name in "bc"})
        assert 4 == await leader.propose(b"after", timeout=9)
        net.kill("b")
        net.kill("c")
        for name in "bc":
            groups[name] = net.start(name).open("g", net.machine(name))
        assert [1, 1] == [groups[name].status().recoveries for name in "bc"]


@pytest.mark.quick
async def test_returning_old_majority_does_not_affect_the_recovered_member(
    make_net,
):
    """It leads itself until it learns of the recovery; entries from before and after never mix."""
    net = make_net()
    async with net.running("abc"):
        groups = await net.form("abc")
        await groups["c"].propose(b"kept", timeout=9)
        await net.until(lambda: net.machines["a", "g"].words == [b"kept"])
        for name in "bc":
            net.blocked["a", name] = net.blocked[name, "a"] = None
        await net.until(lambda: groups["a"].leader is None)
        await net.nodes["a"].recover("g", timeout=9)
        await groups["a"].propose(b"new", timeout=9)
        await groups["c"].propose(b"old", timeout=9)
        net.blocked.clear()
        await net.until(lambda: all(groups[name].superseded for name in "bc"))
        assert groups["a"].is_leader
        await groups["a"].propose(b"newer", timeout=9)
        assert [b"kept", b"new", b"newer"] == net.machines["a", "g"].words
        with pytest.raises(NotLeader):
            await groups["c"].propose(b"older", timeout=9)


@pytest.mark.quick
async def test_member_removed_by_recovery_can_rejoin_before_it_learns_of_it(make_net):
    """It replaces its copy from before the recovery."""
    net = make_net()
    async with net.running("abc"):
        groups = await net.form("abc")
        await groups["c"].propose(b"kept", timeout=9)
        await net.until(lambda: net.machines["a", "g"].words == [b"kept"])
        net.kill("b")
        net.kill("c")
        await net.until(lambda: groups["a"].leader is None)
        await net.nodes["a"].recover("g", timeout=9)
        for name in "bc":
            again = net.start(name)
            assert not again.open("g", net.machine(name)).superseded
            recoveries = groups["a"].recoveries
            groups[name] = await again.create("g", [], net.machine(name), recoveries=recoveries)
        await groups["a"].change_voters("abc", timeout=9)
        assert 2 == await groups["a"].propose(b"together", timeout=9)
        await net.until(lambda: net.machines["c", "g"].words == [b"kept", b"together"])


@pytest.mark.quick
async def test_overwritten_membership_change_is_not_confused_with_a_later_one(
    make_net,
):
    """Its entry gave way to another leader's; the same node leads again, and changes members."""
    net = make_net()
    async with net.running("abc"):
        groups = await net.form("abc")
        await groups["c"].propose(b"x", timeout=9)
        for name in "ab":
            net.blocked[name, "c"] = net.blocked["c", name] = None
        lost = asyncio.ensure_future(groups["c"].change_voters("c", timeout=30))
        survivors = {name: groups[name] for name in "ab"}
        leader = await net.leader(survivors)
        await leader.propose(b"kept", timeout=9)
        net.blocked.clear()
        with pytest.raises(Dropped):
            await lost
        await leader.transfer("c", timeout=9)
        await groups["c"].change_voters("bc", timeout=9)
        assert ("b", "c") == groups["c"].voters


@pytest.mark.quick
async def test_proposal_is_unknown_when_its_log_index_is_reused(
    make_net,
):
    """Another member might have kept the entry, and might still be elected."""
    net = make_net()
    async with net.running("abc"):
        groups = await net.form("abc")
        await groups["c"].propose(b"x", timeout=9)
        for name in "ab":
            net.blocked[name, "c"] = net.blocked["c", name] = None
        lost = [
            asyncio.ensure_future(groups["c"].propose(b"%d" % number, timeout=30))
            for number in range(4)
        ]
        leader = await net.leader({name: groups[name] for name in "ab"})
        await leader.read_index(timeout=9)
        net.blocked.clear()
        with pytest.raises(Dropped):
            await lost[0]
        await leader.transfer("c", timeout=9)
        # Entry 3 of the first leader's term, then one for each of the new one's.
        await groups["c"].propose(b"new", timeout=9)
        with pytest.raises(Unknown):
            await lost[2]
        await groups["c"].propose(b"newer", timeout=9)
        with pytest.raises(Unknown):
            await lost[3]


@pytest.mark.quick
async def test_joining_node_refuses_candidates_that_lack_committed_entries(
    make_net,
):
    """What it knows of that is durable, and ends with a recovery."""
    net = make_net()
    async with net.running("abcd"):
        groups = await net.form("abc")
        await groups["c"].propose(b"x", timeout=9)
        floor = groups["c"].known_commit
        assert (2, 1) == floor
        group = await net.nodes["d"].create("g", [], net.machine("d"), floor=floor)
        net.kill("d")
        group = net.start("d").open("g", net.machine("d"))
        log = group.core.log
        assert [False, True] == [log.is_up_to_date(1, 1), log.is_up_to_date(2, 1)]
        assert group.accepts_generation(1)
        assert log.is_up_to_date(0, 0)


@pytest.mark.quick
async def test_7_snapshots_are_taken_when_the_log_has_outgrown_the_last_one(
    make_net,
):
    """A state that grows is written a few times, not again and again."""
    net = make_net(snapshot_entries=5, trailing_entries=0)
    async with net.running("a"):
        groups = await net.form("a")
        machine = net.machines["a", "g"]
        taken: list[int] = []
        real = machine.snapshot
        machine.snapshot = lambda: (taken.append(len(machine.words)), real())[1]
        for _ in range(100):
            await groups["a"].propose(b"some words", timeout=9)
        assert [4, 9] == taken[:2]
        assert all(later >= 2 * earlier for earlier, later in itertools.pairwise(taken))
        assert groups["a"].status().core.snapshot > 40


def delay_snapshots(machine):
    """Let a machine's snapshots end only when the event is set; zeros follow their CBOR."""
    whole, may_end = machine.snapshot, asyncio.Event()
    machine.snapshot = lambda: itertools.chain(
        [whole()], (b"\0" for _ in iter(may_end.is_set, True))
    )
    return may_end


@pytest.mark.quick
async def test_7_entries_that_are_applied_while_a_snapshot_is_made_stay_in_the_log(make_net):
    net = make_net(snapshot_entries=5, trailing_entries=0, snapshot_step_bytes=1)
    words = [b"%d" % number for number in range(8)]
    async with net.running("a"):
        group = (await net.form("a"))["a"]
        may_end = delay_snapshots(net.machines["a", "g"])
        for word in words[:-1]:
            await group.propose(word, timeout=9)
        assert 0 == group.core.snapshot_index
        may_end.set()
        await net.until(lambda: group.core.snapshot_index)
        await group.propose(words[-1], timeout=9)
        net.kill("a")
        machine = net.machine("a")
        group = net.start("a").open("g", machine)
        await net.until(lambda: words[-1] in machine.words)
        assert (5, words) == (group.core.snapshot_index, machine.words)


async def test_7_the_leaders_snapshot_replaces_one_that_is_being_made(make_net):
    net = make_net(snapshot_entries=5, trailing_entries=0, snapshot_step_bytes=1)
    async with net.running("abc"):
        groups = await net.form("abc")
        leader = await net.leader(groups)
        name = next(name for name in groups if groups[name] is not leader)
        machine = net.machines[name, "g"]
        may_end = delay_snapshots(machine)
        await asyncio.gather(*(leader.propose(b"early", timeout=9) for _ in range(5)))
        await net.until(lambda: len(machine.words) == 5)
        net.blocked = {(other, name): None for other in groups}
        await asyncio.gather(*(leader.propose(b"late", timeout=9) for _ in range(50)))
        net.blocked = {}
        await net.until(lambda: len(machine.words) == 55)
        may_end.set()
        await leader.propose(b"last", timeout=9)
        await net.until(lambda: len(machine.words) == 56)
        assert 56 == groups[name].core.snapshot_index


@pytest.mark.quick
async def test_7_a_snapshot_that_followers_would_refuse_is_not_taken(make_net):
    """The log stays as it is; it is not tried for every entry again."""
    net = make_net(snapshot_entries=5, snapshot_bytes_max=60)
    async with net.running("a"):
        groups = await net.form("a")
        machine = net.machines["a", "g"]
        taken: list[int] = []
        real = machine.snapshot
        machine.snapshot = lambda: (taken.append(len(machine.words)), real())[1]
        for _ in range(60):
            await groups["a"].propose(b"some words", timeout=9)
        assert len(taken) <= 6
        core = groups["a"].status().core
        assert (5, 1, 61) == (core.snapshot, core.first, core.commit)
