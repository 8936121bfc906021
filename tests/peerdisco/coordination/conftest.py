"""An in-memory cluster: real coordination rooms over pretended groups, storage, calls and workers.

The fakes stand in for the parts of `Ports`, and raise the real errors. A node can be crashed at
any time: its tasks are cancelled, calls to it break, its segments are gone, and the groups that it
led get a new leader when the test says so.
"""

from __future__ import annotations

import asyncio
import enum
import random
import zlib
from collections import Counter
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, replace
from types import SimpleNamespace
from typing import Any, Protocol, TypeVar

import msgspec
import pytest

from peerdisco.coordination import (
    Coordination,
    CoordinationConfig,
    Ports,
)
from peerdisco.coordination.scheduling.scheduler import SchedulerConfig
from peerdisco.execution.shuffle.messages import Summed
from peerdisco.messages import (
    LOGGED_BYTES_MAX,
    WIRE,
    YIELDED,
    Assignment,
    Bundle,
    Capacity,
    ErrorKind,
    Failed,
    Finished,
    Grouping,
    Input,
    InputsLost,
    JobSpec,
    Outcome,
    Output,
    Stage,
    Sums,
    TaskError,
)
from peerdisco_common.codec import decode, encode
from peerdisco_dht import TAG_OWNER, NoSuchBlob, NoSuchTag, Unavailable
from peerdisco_election import CorruptLog, NotLeader
from tests.virtual_time import VirtualLoop

CONFIG = CoordinationConfig(
    scheduler=SchedulerConfig(
        locality_delay_s=0.01, retry_elsewhere_s=0.2, retry_pause_s=0.01, starved_pause_max_s=0.05
    ),
    call_timeout_s=2.0,
    pause_min_s=0.005,
    pause_max_s=0.05,
    offer_interval_s=0.05,
    silence_s=0.2,
    keepalive_s=0.1,
    inputs_wait_s=0.05,
    unseen_grace_s=0.2,
    upkeep_interval_s=0.02,
    voter_missing_s=0.02,
    sweep_interval_s=0.05,
    archive_pause_s=0.02,
)
MAP_REDUCE = (Stage("map", Grouping.SPLIT), Stage("reduce", Grouping.GROUP_LABEL))


T = TypeVar("T")
Handler = Callable[[str, bytes], Awaitable[bytes]]


class MakePack(Protocol):
    """Makes the pretended pack of a job."""

    def __call__(
        self,
        name=...,
        inputs=...,
        stages=...,
        **options,
    ): ...


class MakeFailure(Protocol):
    """Makes the outcome of an attempt that failed."""

    def __call__(self, kind=..., message=...): ...


class SharedGroup:
    """What all members of a group have in common."""

    def __init__(self, world, name, voters):
        self.world, self.name, self.voters = world, name, tuple(voters)
        self.outgoing: tuple[str, ...] = ()
        """While a change of voters is half done, those that it replaces."""
        self.log: list[bytes] = []
        self.committed = 0
        self.late = 0
        """So many proposals time out at their proposer, and are committed with the next one."""
        self.members: dict[str, FakeGroup] = {}
        self.leader: str | None = None
        self.term = 0

    def elect(self, node):
        self.leader, self.term = node, self.term + 1
        self.commit()
        for member in list(self.members.values()):
            for callback in member.callbacks:
                callback(None)

    def commit(self):
        self.committed = len(self.log)
        for member in list(self.members.values()):
            if self.world.is_alive(member.me):
                member.catch_up()

    def depose(self):
        self.leader = None
        for member in list(self.members.values()):
            for callback in member.callbacks:
                callback(None)

    def has_quorum(self):
        able = {node for node in self.members if self.world.is_alive(node)}
        halves = filter(None, (self.voters, self.outgoing))
        return all(len(able.intersection(half)) * 2 > len(half) for half in halves)


class FakeGroup:
    superseded = False
    recoveries = 0
    known_commit = (0, 0)
    followers = ()

    def __init__(self, shared, me, machine):
        self.shared, self.me, self.machine = shared, me, machine
        self.applied = 0
        self.callbacks: list[Callable[[object], None]] = []

    @property
    def leader(self):
        return self.shared.leader

    @property
    def term(self):
        return self.shared.term

    @property
    def voters(self):
        return self.shared.voters

    @property
    def electorate(self):
        return tuple(dict.fromkeys((*self.shared.voters, *self.shared.outgoing)))

    @property
    def is_leader(self):
        return self.shared.leader == self.me

    def subscribe(self, callback):
        self.callbacks.append(callback)

    def catch_up(self):
        while self.applied < self.shared.committed:
            self.applied += 1
            self.machine.apply(self.applied, self.shared.log[self.applied - 1])

    async def _lead(self):
        await asyncio.sleep(0)
        if not self.is_leader or not self.shared.has_quorum():
            raise NotLeader(self.leader)

    async def propose(self, command, *, timeout):
        await self._lead()
        self.shared.log.append(command)
        self.shared.world.commits += 1
        if self.shared.late:
            self.shared.late -= 1
            raise TimeoutError
        self.shared.commit()
        return

    async def read_index(self, *, timeout):
        await self._lead()

    async def change_voters(self, voters, *, timeout):
        await self._lead()
        self.shared.voters = tuple(voters)
        for node in voters:
            self.shared.members[node].catch_up()


class FakeGroups:
    def __init__(self, world, me):
        self.world, self.me = world, me
        self.open_here: dict[str, FakeGroup] = {}

    async def create(
        self,
        name,
        voters,
        machine,
        *,
        campaign=False,
        candidate="",
        recoveries=0,
        floor=(0, 0),
    ):
        await asyncio.sleep(0)
        self._check(name)
        shared = self.world.groups.setdefault(name, SharedGroup(self.world, name, voters))
        if (known := self.open_here.get(name)) is not None:
            return known
        group = self.open_here[name] = shared.members[self.me] = FakeGroup(shared, self.me, machine)
        self.world.stored.setdefault(self.me, {})[name] = None
        group.catch_up()
        if campaign and shared.leader is None:
            shared.elect(self.me)
        # As in a real group, voters that nobody leads elect by themselves before long.
        asyncio.get_running_loop().call_later(0.05, self.world.elect)
        await self.world.disks_answer.wait()
        return group

    def open(self, name, machine):
        if name not in self.names():
            raise KeyError(name)
        self._check(name)
        shared = self.world.groups[name]
        group = self.open_here[name] = shared.members[self.me] = FakeGroup(shared, self.me, machine)
        group.catch_up()
        return group

    def _check(self, name):
        if (self.me, name) in self.world.damaged:
            raise self.world.damaged[self.me, name]

    def names(self):
        return list(self.world.stored.get(self.me, {}))

    async def dissolve(self, name):
        self.open_here.pop(name, None)
        await asyncio.sleep(0)
        self.world.stored.get(self.me, {}).pop(name, None)
        self.world.groups[name].members.pop(self.me, None)


@dataclass(frozen=True)
class Versioned:
    version: int
    value: bytes


@dataclass
class FakeWatch:
    """Every node has every register."""

    registers: FakeRegisters
    prefix: str
    select: Callable[[bytes], Any]
    is_complete: bool = False

    @property
    def found(self):
        values = self.registers.values.items()
        found = {key.removeprefix(self.prefix): self.select(one.value) for key, one in values}
        return {key: value for key, value in found.items() if value is not None}

    async def load(self):
        self.is_complete = True

    async def refresh(self, key):
        """It is never outdated."""


class FakeRegisters:
    def __init__(self):
        self.values: dict[str, Versioned] = {}
        self.answer = asyncio.Event()
        self.answer.set()

    def watch(self, prefix, select):
        return FakeWatch(self, prefix, select)

    async def create(self, key, value):
        await asyncio.sleep(0)
        return self.values.setdefault(key, Versioned(1, value)).value

    async def read(self, key):
        await asyncio.sleep(0)
        value = self.values.get(key)
        await self.answer.wait()
        return value

    async def compare_and_set(self, key, expected_version, value):
        await asyncio.sleep(0)
        if self.values[key].version != expected_version:
            return False
        self.values[key] = Versioned(expected_version + 1, value)
        return True


class FakeBlobs:
    def __init__(self, world):
        self.world = world
        self.data: dict[str, bytes] = {}
        self.owners: dict[str, dict[str, None]] = {}
        self.refusal = ""
        self.is_full = False

    async def admit(self, data):
        return f"b3-{zlib.crc32(data):08x}{len(data):056x}"

    async def put_bytes(self, data, *, owner, vital=False):
        await asyncio.sleep(0)
        if self.refusal:
            raise Unavailable(self.refusal)
        if self.is_full and not vital:
            raise Unavailable("the disk of this node is full")
        name = await self.admit(data)
        self.data[name] = data
        self.owners.setdefault(name, {})[owner] = None
        return SimpleNamespace(id=name)

    async def delete(self, blob_id, *, owner):
        await asyncio.sleep(0)
        owners = self.owners.get(blob_id, {})
        owners.pop(owner, None)
        if not owners:
            self.data.pop(blob_id, None)

    async def disown(self, owners):
        for owner in owners:
            for blob_id in [one for one, held in self.owners.items() if owner in held]:
                await self.delete(blob_id, owner=owner)

    async def read(self, blob_id, *, limit_bytes):
        await asyncio.sleep(0)
        if blob_id not in self.data:
            raise NoSuchBlob(blob_id)
        return self.data[blob_id]

    def replica_set(self, blob_id):
        return tuple(self.world.nodes)[:3]


class FakeTags:
    def __init__(self):
        self.missing: tuple[int, ...] = ()
        self.owners: dict[str, str] = {}
        self.pinned_for: dict[str, str] = {}
        self.urls: dict[str, tuple[tuple[str, ...], ...]] = {}
        self.fail = 0

    async def get(self, name):
        await asyncio.sleep(0)
        if self.fail:
            self.fail -= 1
            raise Unavailable(name)
        if name not in self.urls:
            raise NoSuchTag(name)
        return SimpleNamespace(urls=self.urls[name], owner=self.owners.get(name, "me@here"))

    async def record(self, name, urls, *, owner):
        await self.replace(name, urls)
        self.owners[name] = owner

    async def replace(self, name, urls, *, owner=TAG_OWNER):
        self.pinned_for[name] = owner
        await asyncio.sleep(0)
        if self.fail:
            self.fail -= 1
            raise Unavailable(name)
        self.urls[name] = tuple(tuple(url) for url in urls)

    async def delete(self, name, *, now=False):
        assert now, "what a purged job had is freed at once"
        await asyncio.sleep(0)
        if self.urls.pop(name, None) is None:
            raise NoSuchTag(name)

    async def list(self, prefix, *, after="", limit=1000):
        await asyncio.sleep(0)
        found = sorted(name for name in self.urls if name.startswith(prefix) and name > after)
        following = found[limit - 1] if len(found) > limit else None
        return SimpleNamespace(names=found[:limit], next=following, missing=self.missing)


class NoEntries:
    """Keeps no outputs for later jobs."""

    async def read(self, _tag):
        return {}

    async def keep(self, _spec, _stage, _entries):
        pass

    async def drop(self, _tag):
        return []


class Fault(enum.Enum):
    """What may happen to a call: it does not arrive, or its answer does not."""

    REFUSED = enum.auto()
    ANSWER_LOST = enum.auto()


class FakeRpc:
    def __init__(self, world, me):
        self.world, self.me = world, me
        self.handlers: dict[str, Handler] = {}

    def serve(self, method, handler):
        if method != "job/join" or self.world.wire(self.me) > 1:  # the first release has none
            self.handlers[method] = handler

    async def call(self, peer, method, body, *, timeout):
        self.world.calls.append((self.me, peer, method))
        await asyncio.sleep(0)
        fault = self.world.fault(method)
        node = self.world.nodes.get(peer)
        if (
            fault is Fault.REFUSED
            or node is None
            or not node.alive
            or method not in node.rpc.handlers
        ):
            raise ConnectionRefusedError(peer)
        handler = self.world.spawn(_handle(node.rpc.handlers[method], self.me, body))
        crash = self.world.spawn(node.crashed.wait())
        try:
            async with asyncio.timeout(timeout):
                await asyncio.wait([handler, crash], return_when=asyncio.FIRST_COMPLETED)
            if not handler.done() or not node.alive:
                handler.cancel()
                raise ConnectionResetError(peer)
            if fault is Fault.ANSWER_LOST:
                raise ConnectionResetError(peer)
            return handler.result()
        finally:
            crash.cancel()


async def _handle(handler, peer, body):
    return await handler(peer, body)


class FakeMembers:
    def __init__(self, world):
        self.world = world
        self.callbacks: list[Callable[[object], None]] = []

    def alive(self):
        return sorted(self.world.seen_alive)

    def known(self):
        return sorted({*self.world.seen_alive, *self.world.nodes})

    def permanent(self):
        return self.alive()

    def without_ephemeral(self, nodes):
        return list(nodes)

    def recent(self, absent_s):
        since = asyncio.get_running_loop().time() - absent_s
        return [*self.alive(), *(node for node, at in self.world.died_at.items() if at >= since)]

    def removed(self):
        return self.world.removed

    def name_of(self, node):
        return node

    def zones(self):
        zones = {node: self.world.zones.get(node, node) for node in self.known()}
        return {node: zone for node, zone in zones.items() if zone is not None}

    def unfit(self, python):
        return [node for node in self.alive() if self.world.pythons.get(node, python) != python]

    def capacities(self):
        return {name: node.execution.capacity for name, node in self.world.nodes.items()}

    def paused(self):
        return [name for name in self.alive() if self.world.nodes[name].pauses.own]

    def wires(self):
        known = self.alive() if self.world.are_strangers else self.known()
        return {node: (1, self.world.wire(node)) for node in known}

    def subscribe(self, callback):
        self.callbacks.append(callback)


class FakePauses:
    def __init__(self):
        self.own: str | None = None
        self.callbacks: list[Callable[[], None]] = []
        self.successes = 0

    def subscribe(self, callback):
        self.callbacks.append(callback)

    def did_well(self):
        self.successes += 1

    def change(self, own):
        self.own = own
        for callback in self.callbacks:
            callback()


class FakeExecution:
    """Counts words: stage 0 splits texts into two labels, later stages join what they read."""

    def __init__(self, world, me, slots=2):
        self.world, self.me, self.slots = world, me, slots
        self.segments: dict[tuple[str, str], dict[str, int]] = {}
        self.forgotten: list[str] = []
        self.ran: list[Assignment] = []
        self.refusals = 0
        """So many times the disk deletes nothing."""
        self.lines: dict[str, dict[int, tuple[str, ...]]] = {}
        """What attempts of a job have printed and nobody has asked for yet."""

    @property
    def capacity(self):
        return Capacity(self.slots, **self.world.equipment.get(self.me, {}))

    @property
    def shuffle(self):
        return self

    async def sum(self, node, members):
        return encode(Summed(Sums.of(dict.fromkeys(range(2), (10 * len(members), 1)))))

    async def _unbundled(self, assignment):
        inputs, bundled = [], assignment.bundled
        for bundle in decode(bundled.bundles, tuple[Bundle, ...]) if bundled else ():
            outputs = self.world.nodes[self.me].room.outputs
            contents = await outputs.bundle(assignment.job, assignment.stage, bundle.id)
            inputs += (
                Input((f"segment://{bundle.node}/{one.directory}/{label}",), producer=one.task)
                for one in contents.members
                for label in dict.fromkeys(bundled.labels or range(2))
            )
        return inputs

    def printed(self, job):
        return self.lines.pop(job, {})

    async def jobs(self):
        return list(dict.fromkeys(job for job, _ in self.segments))

    def has_lasting(self, job):
        return False

    def end_stages(self, job, stages):
        pass

    def release(self, job, stage, last):
        for one in self.ran:
            if (one.job, one.stage) == (job, stage) and one.attempt <= last:
                for label in range(2):
                    self.segments.pop((job, f"{job}/{one.attempt}/{label}"), None)

    async def forget(self, job, *, keeps_segments=False):
        if keeps_segments and job in await self.jobs():
            return
        if self.refusals:
            self.refusals -= 1
            raise OSError("too many open files")
        self.forgotten.append(job)
        self.segments = {key: data for key, data in self.segments.items() if key[0] != job}

    async def run(self, assignment, devices=()):
        self.ran.append(assignment)
        gates, stage = self.world.gates, assignment.stage_name
        await gates.get(f"{stage}:{assignment.task}", gates.get(stage, self.world.open_gate)).wait()
        if self.world.is_chatty:
            lines = tuple(f"{assignment.attempt}.{number}" for number in range(3))
            self.lines.setdefault(assignment.job, {})[assignment.attempt] = lines
        if self.world.effort is not None:
            await asyncio.sleep(self.world.effort())
        if self.world.misbehave is not None:
            outcome = self.world.misbehave(self.me, assignment)
            if outcome is not None:
                return outcome
        while assignment.missing:
            more = await self.world.nodes[self.me].room.agent.more_inputs(assignment)
            if more.must_yield:
                return YIELDED
            inputs = (*assignment.inputs, *more.inputs)
            assignment = msgspec.structs.replace(assignment, inputs=inputs, missing=more.missing)
        counts: Counter[str] = Counter()
        lost: list[int] = []
        for item in (*assignment.inputs, *await self._unbundled(assignment)):
            found = self.world.fetch(item.urls[0], assignment.job)
            if found is None:
                lost.append(item.producer)
            else:
                counts.update(found)
        if lost:
            return InputsLost(tuple(lost))
        return await self._publish(assignment, counts)

    async def _publish(self, assignment, counts):
        if assignment.final:
            content = encode(dict(sorted(counts.items())))
            blob = await self.world.blobs.admit(content)
            outputs = (Output(assignment.label, f"blob:{blob}", 1, len(counts)),)
            if len(content) < assignment.logged_bytes_max:
                return Finished(outputs, 1, 1, logged_results=(content,))
            await self.world.blobs.put_bytes(content, owner=assignment.job)
            return Finished(outputs, 1, 1)
        outputs = []
        for label in range(2):
            part = {word: n for word, n in counts.items() if zlib.crc32(word.encode()) % 2 == label}
            path = f"{assignment.job}/{assignment.attempt}/{label}"
            self.segments[assignment.job, path] = part
            outputs.append(Output(label, f"segment://{self.me}/{path}", 10, len(part)))
        digest = f"{zlib.crc32(encode(sorted(counts.items()))):08x}" if assignment.indexed else ""
        return Finished(tuple(outputs), sum(counts.values()), len(counts), digest=digest)


class Node:
    def __init__(self, world, name, slots):
        self.world, self.name, self.alive = world, name, True
        self.rpc, self.members = FakeRpc(world, name), FakeMembers(world)
        self.execution, self.pauses = FakeExecution(world, name, slots), FakePauses()
        self.crashed = asyncio.Event()
        ports = Ports(
            me=name,
            rpc=self.rpc,
            members=self.members,
            groups=FakeGroups(world, name),
            registers=world.registers,
            blobs=world.blobs,
            tags=world.tags,
            usage=None,
            entries=NoEntries(),
            execution=self.execution,
            pauses=self.pauses,
            wall_time=lambda: 1000.0 + asyncio.get_running_loop().time(),
            rng=random.Random(name),
            read_spec=_read_spec,
            usable_bytes=lambda: world.room_bytes,
        )
        self.room = Coordination(ports, replace(world.config, wire=world.wire(name)))
        self.task = asyncio.get_running_loop().create_task(self.room.run())

    @property
    def jobs(self):
        return self.room.jobs


class World:
    """The whole pretended cluster."""

    def __init__(self, config=CONFIG):
        self.config = config
        self.nodes: dict[str, Node] = {}
        self.groups: dict[str, SharedGroup] = {}
        self.stored: dict[str, dict[str, None]] = {}
        self.seen_alive: list[str] = []
        self.pythons: dict[str, str] = {}
        """Of nodes whose workers run another one than the jobs need."""
        self.zones: dict[str, str | None] = {}
        """Of nodes that share one; None for those that store no data."""
        self.equipment: dict[str, dict[str, Any]] = {}
        """The memory, GPUs and labels of nodes that have any."""
        self.died_at: dict[str, float] = {}
        self.removed: list[str] = []
        self.are_strangers = False
        """Whether nobody remembers those who are away."""
        self.wires: dict[str, int] = {}
        """Highest wire versions of nodes that run another release."""
        self.registers, self.blobs, self.tags = FakeRegisters(), FakeBlobs(self), FakeTags()
        self.calls: list[tuple[str, str, str]] = []
        self.tasks: list[asyncio.Task[Any]] = []
        self.commits = 0
        self.gates: dict[str, asyncio.Event] = {}
        self.open_gate = asyncio.Event()
        self.disks_answer = asyncio.Event()
        self.misbehave: Callable[[str, Assignment], Outcome | None] | None = None
        self.effort: Callable[[], float] | None = None
        self.is_chatty = False
        self.room_bytes = -1
        self.fault: Callable[[str], Fault | None] = lambda _method: None
        self.damaged: dict[tuple[str, str], Exception] = {}
        """What opening a group on a node raises."""
        self.open_gate.set()
        self.disks_answer.set()

    async def start(self, *names, slots=2):
        for name in names:
            self.nodes[name] = Node(self, name, slots)
            self.seen_alive.append(name)
        await asyncio.sleep(0.01)
        self.members_changed()

    def spawn(self, work):
        task = asyncio.get_running_loop().create_task(work)
        self.tasks.append(task)
        return task

    def wire(self, name):
        return self.wires.get(name, WIRE)

    def is_alive(self, name):
        return name in self.nodes and self.nodes[name].alive

    def members_changed(self):
        for node in self.nodes.values():
            for callback in node.members.callbacks:
                callback(None)

    def fetch(self, url, job):
        if url.startswith("raw://"):
            return Counter(url.removeprefix("raw://").split())
        if url.startswith("blob:"):
            return decode(self.blobs.data[url.removeprefix("blob:")], dict[str, int])
        node, path = url.removeprefix("segment://").split("/", 1)
        return self.nodes[node].execution.segments.get((job, path)) if self.is_alive(node) else None

    async def crash(self, name, *, elect=True, notice=True):
        """Kill a node at once; then, if wanted, let gossip notice and its groups elect."""
        node = self.nodes[name]
        node.alive = False
        self.died_at[name] = asyncio.get_running_loop().time()
        node.crashed.set()
        node.task.cancel()
        await asyncio.wait([node.task])
        for group in list(self.groups.values()):
            group.members.pop(name, None)
            if group.leader == name:
                group.depose()
        if elect:
            self.elect()
        if notice:
            self.seen_alive.remove(name)
            self.members_changed()

    async def restart(self, name, slots=2):
        """Bring a crashed node back with its store and without its segments."""
        self.nodes[name] = Node(self, name, slots)
        if name not in self.seen_alive:
            self.seen_alive.append(name)
        await asyncio.sleep(0.01)
        self.members_changed()

    def elect(self, rng=None):
        for group in list(self.groups.values()):
            if group.leader is None:
                able = [node for node in group.voters if node in group.members]
                if able and group.has_quorum():
                    group.elect(rng.choice(able) if rng else able[0])

    def counts(self, status):
        total: Counter[str] = Counter()
        for urls in status.results:
            total.update(decode(self.blobs.data[urls[0].removeprefix("blob:")], dict[str, int]))
        return dict(total)

    async def until(self, condition):
        async with asyncio.timeout(20):
            while not condition():  # noqa: ASYNC110 - conditions are about state, which rings no bell
                await asyncio.sleep(0.002)

    async def ended(self, node, name):
        async with asyncio.timeout(20):
            since = -1
            while True:
                status = await self.nodes[node].jobs.wait(name, since=since, timeout_s=2.0)
                if status.status != "active":
                    return status
                since = status.version

    async def stop(self):
        running = [node.task for node in self.nodes.values() if not node.task.done()]
        for task in [*running, *self.tasks]:
            task.cancel()
        await asyncio.gather(*running, *self.tasks, return_exceptions=True)


def pytest_asyncio_loop_factories():
    """Nothing here waits in real time, so a busy machine changes nothing."""
    return {"virtual": VirtualLoop}


@pytest.fixture
async def world():
    world = World()
    yield world
    await world.stop()
    for node in world.nodes.values():
        if node.task.done() and not node.task.cancelled():
            node.task.result()


@pytest.fixture
def damaged():
    """What opening a group raises when its log cannot be read."""
    return lambda reason: CorruptLog("job/job@1", reason)


@pytest.fixture
def faults():
    """What may happen to a call."""
    return Fault.REFUSED, Fault.ANSWER_LOST


@pytest.fixture
def pack():
    """Makes the pretended pack of a job: its spec, encoded."""

    def make(
        name="job@1",
        inputs=("raw://a b a", "raw://b c"),
        stages=MAP_REDUCE,
        is_large=False,
        **options,
    ):
        urls = tuple((url,) for url in inputs)
        if is_large:
            options["worker"] = "w" * LOGGED_BYTES_MAX
        return encode(JobSpec(name, "me@here", tuple(stages), urls, 2, "3.11", **options))

    return make


@pytest.fixture
def fails():
    """Makes the outcome of a failed attempt."""

    def make(kind=ErrorKind.USER, message="ValueError: boom"):
        return Failed(TaskError(kind, message, traceback="Traceback ..."))

    return make


async def _read_spec(pack):
    return decode(pack, JobSpec)
