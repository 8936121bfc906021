"""The last hour of nodes, the feed of events, and the comparison of views."""

import asyncio
from dataclasses import replace

import pytest

from peerdisco.node.status import agreement, feed
from peerdisco.node.status.facts import FACTS_KEY, LOAD_KEY, NodeFacts, NodeLoad
from peerdisco.node.status.history import (
    STEP_S,
    STEPS_MAX,
    Sampler,
    SamplesWanted,
    Sum,
    UsageSample,
)
from peerdisco.node.status.pauses import PAUSE_KEY, Pause
from peerdisco.node.status.report_fetcher import ReportFetcher
from peerdisco.node.status.reports import MembershipView
from peerdisco.node.status.usage import Usage
from peerdisco_common.background import background
from peerdisco_common.codec import decode, encode
from peerdisco_common.rest.activity import Disagreement
from peerdisco_dht import Layout, NodeState, StorageNode
from peerdisco_gossip import Member, MemberChanged, MemberState
from tests.virtual_time import VirtualLoop

pytestmark = pytest.mark.quick

EPOCH = 1_800_000_000


def member(name, state=MemberState.ALIVE, *, version="1", **more):
    metadata = {FACTS_KEY: encode(NodeFacts(name=name, version=version))} | more.pop("said", {})
    return Member(name, (name, 1), state, more.pop("generation", 1), 0, metadata, **more)


class Cluster:
    """Nodes of which each has 2 of 4 slots busy and ends a task a second; `a` looks at them."""

    def __init__(self, spawn):
        self._spawn, self.samplers, self.calls, self.errors = spawn, {}, [], {}
        self.now = asyncio.get_running_loop().time
        self.report_fetcher = ReportFetcher("a", self, self, self.wall, MembershipView, str)  # type: ignore[arg-type]
        spawn(self.report_fetcher.run())

    def wall(self):
        return EPOCH + self.now()

    def start(self, name, ahead_s=0.0):
        began = self.now()

        async def usage():
            age, at = self.now() - began, self.wall() + ahead_s
            return Usage(at=at, slots=4, slots_busy_s=2 * age, attempts_succeeded=round(age))

        self.samplers[name] = Sampler(usage, lambda: self.wall() + ahead_s)
        return self._spawn(self.samplers[name].run())

    def members(self):
        return [member(name) for name in self.samplers]

    async def call(self, node, _method, body, timeout):
        if node in self.errors:
            raise self.errors[node]
        found = self.samplers[node].samples(decode(body, SamplesWanted))
        self.calls.append(len(found.samples))
        return encode(found)


def with_cluster(test):
    async def main():
        async with background() as spawn:
            await test(Cluster(spawn))

    def run():
        with asyncio.Runner(loop_factory=VirtualLoop) as runner:
            runner.run(main())

    return run


@with_cluster
async def test_samples_are_fetched_once_and_only_on_request(cluster):
    cluster.start("a")
    cluster.start("b", ahead_s=-3 * 3600)
    await asyncio.sleep(7200 + 5)
    assert cluster.calls == []
    for _ in range(3):
        history = await cluster.report_fetcher.history("", 1)
    assert len(cluster.calls) == 2
    assert len(history.points) == STEPS_MAX
    assert {(p.nodes, p.slots, p.slots_busy, p.tasks_done) for p in history.points} == {
        (2, 8, 4, 2)
    }
    await asyncio.sleep(STEP_S)
    later = await cluster.report_fetcher.history("", 1)
    assert cluster.calls[2:] == [1, 1]
    assert later.points[:-1] == history.points[1:]


@with_cluster
async def test_missing_nodes_are_named_and_added_when_they_respond(cluster):
    for name in "abc":
        cluster.start(name)
    cluster.errors = {"b": TimeoutError(), "c": ConnectionError()}
    await asyncio.sleep(65)
    history = await cluster.report_fetcher.history("", 1)
    assert (history.missing, {point.nodes for point in history.points}) == (("b", "c"), {1})
    assert await cluster.report_fetcher.activity("c", 1) == "it does not respond"
    del cluster.errors["b"]
    await asyncio.sleep(STEP_S)
    history = await cluster.report_fetcher.history("", 1)
    assert (history.missing, {point.nodes for point in history.points}) == (("c",), {2})


@with_cluster
async def test_the_time_in_which_a_node_was_down_stays_a_gap(cluster):
    first = cluster.start("a")
    await asyncio.sleep(35)
    await cluster.report_fetcher.history("a", 1)
    first.cancel()
    await asyncio.sleep(55)
    cluster.start("a")
    await asyncio.sleep(35)
    history = await cluster.report_fetcher.history("a", 1)
    assert [point.at - EPOCH for point in history.points] == [15, 30, 105, 120]


def test_summed_samples_are_reset_when_the_clock_is_set_back():
    total = Sum()
    total.add("a", [UsageSample(1000, (1.0,) * 8)])
    total.keep(900)
    assert (total.points(), total.reached("a", 900)) == ((), 900 - STEPS_MAX)


class Told(feed.Feed):
    """A feed that has begun among `a` and `b`."""

    def __init__(self):
        self.at, self._states = 100.0, {}
        super().__init__("a", lambda: self.at, str)
        self.hear(member("a"), member("b"))
        self.begin(Layout(1, (StorageNode("a"), StorageNode("b"))))

    def hear(self, *members):
        for one in members:
            self.at += 1
            self.on_member(MemberChanged(one, self._states.get(one.id)))
            self._states[one.id] = one.state

    def kinds(self):
        return [f"{event.name} {event.kind}" for event in reversed(self.events())][1:]


def test_the_feed_lists_each_state_change_of_a_node():
    told = Told()
    assert (told.kinds(), told.since("b")) == ([], 0)
    told.hear(replace(member("c"), metadata={}), member("c"), member("c"))
    told.hear(member("c", MemberState.SUSPECT), member("c", MemberState.DEAD))
    assert told.since("c") == told.at
    said = {PAUSE_KEY: encode(Pause("repair", 0)), LOAD_KEY: encode(NodeLoad(space="read-only"))}
    told.hear(member("c", generation=2, version="2"), member("b", said=said))
    told.hear(member("b", MemberState.DEAD, back_by=9.0, said=said))
    told.hear(member("b", generation=2), member("b", generation=2, said=said))
    told.on_layout(Layout(2, (StorageNode("a"), StorageNode("b", state=NodeState.DRAINING))))
    assert told.kinds() == [
        *("c joined", "c suspect", "c dead", "c back", "c upgraded"),
        *("b paused", "b disk_full", "b stopped", "b back", "b draining"),
    ]


def test_a_removed_node_that_stops_is_not_reported_as_silent():
    told = Told()
    told.on_layout(Layout(2, (StorageNode("a"), StorageNode("b", state=NodeState.GONE))))
    told.hear(member("b", MemberState.SUSPECT), member("b", MemberState.DEAD))
    assert told.kinds() == ["b removed"]


def test_ephemeral_nodes_share_an_event_and_the_feed_is_bounded():
    told = Told()
    for number in range(100):
        states = (MemberState.ALIVE, MemberState.SUSPECT, MemberState.DEAD)
        told.hear(*(member(f"e{number}", state, is_ephemeral=True) for state in states))
    assert [event.text for event in told.events()[:-1]] == ["100 ephemeral nodes joined, 100 left"]
    for _ in range(feed.EVENTS_MAX):
        told.hear(member("b", MemberState.SUSPECT), member("b"))
    assert len(told.events()) == feed.EVENTS_MAX


@pytest.mark.parametrize(
    ("views", "is_reported"),
    [
        (["ab"] * 5, True),
        (["ab"] * 3, False),
        (["ab", "ab", "abc", "ab", "ab"], False),
        (["ab", "ab", "abcd", "abcd", "abce"], False),
    ],
)
def test_only_a_lasting_difference_is_a_disagreement(views, is_reported):
    comparison, own = agreement.Comparison("a", str), MembershipView(tuple("abc"), 1)
    for number, view in enumerate(views):
        found = comparison.judge(own, {"b": MembershipView(tuple(view), 1), "c": own}, 4.0 * number)
    assert found.agree == ("c",)
    assert found.disagree == ((Disagreement(name="b", lacks=("c",)),) if is_reported else ())
    assert found.undecided == (() if is_reported else ("b",))
