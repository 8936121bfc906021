"""A cluster for tests of coordination: real Raft groups, storage and calls on simulated machines.

Time is virtual, and a test runs the same way every time. Two things are scripted, because tests
steer them: the attempts (`attempts.py`), and what gossip says about the members (`members.py`).

Each node has its own event loop, and the test has another. `Node.do` runs a coroutine on a node.
"""

import asyncio
import inspect
import math
from collections import Counter, defaultdict
from contextlib import contextmanager
from dataclasses import dataclass, replace

from aiohttp import web

from peerdisco.messages import WIRE, JobSpec
from peerdisco.node.coordination import Coordination, CoordinationConfig, Ports
from peerdisco.node.coordination.catalog.job_records import PREFIX, JobRecords, owner_of
from peerdisco.node.coordination.scheduling.config import SchedulerConfig
from peerdisco.node.coordination.state.log_events import EventBatch
from peerdisco.node.output_cache.entries import EntryTags
from peerdisco.node.peers import Peers
from peerdisco_common.codec import decode, encode
from peerdisco_dht import (
    AddNodes,
    LayoutMachine,
    NoSuchTag,
    Storage,
    StorageConfig,
    StorageContext,
    StorageError,
    StorageNode,
)
from peerdisco_election import Groups, Network, RaftError
from peerdisco_election.driver.storage import prefix
from peerdisco_sim.network.network import Conditions
from peerdisco_sim.world import world as simulator
from peerdisco_sim.world.loop import NodeLoop
from peerdisco_sim.world.machine import disk_of, open_store
from peerdisco_sim.world.node import SimNode
from tests.peerdisco.node.coordination.attempts import Attempts
from tests.peerdisco.node.coordination.members import Members, Pauses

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
STORAGE = StorageConfig(call_timeout_s=0.2, operation_timeout_s=0.3)
NETWORK = Conditions(latency_s_min=20e-6, latency_s_max=60e-6)
DISK_SLOWNESS = 0.05
"""A sync takes at most 0.25 ms: disks and network are fast compared with the times of CONFIG."""
PORT = 7000
JOB = "job@1"
STORAGE_NODE = "ddfs"
RAFT = "raft"
"""Stands for the frames of Raft where `World.lose` takes a method."""


class World:
    """The cluster. Set its attributes before the start of the nodes that they concern.

    Attributes:
        nodes: The latest start of each node that coordinates.
        seen_alive: The nodes that gossip reports as alive.
        suspected: The live nodes that gossip suspects.
        died_at: When gossip last saw the nodes that crashed.
        removed: The nodes that an operator has removed.
        are_strangers: Whether gossip has forgotten the nodes that are down.
        wires: The highest wire version of nodes that run an earlier release.
        pythons: The version of nodes whose workers run another Python than the jobs need.
        zones: The zone of nodes that share one; None for nodes that store no data.
        equipment: The memory, GPUs and labels of nodes that have any.
        gates: Attempts wait for the event of their `stage:task`, or else of their stage.
        effort: Returns the duration of an attempt.
        misbehave: Returns the outcome for a node and an assignment; None for the normal one.
        is_chatty: Whether attempts print lines.
        calls: Caller, peer and method of each call so far.
        logs: The committed commands of each group by their index, also after it is dissolved.
    """

    def __init__(self):
        self.config = CONFIG
        self.nodes: dict[str, Node] = {}
        self.seen_alive, self.died_at, self.removed, self.are_strangers = [], {}, [], False
        self.suspected = []
        self.wires, self.pythons, self.zones, self.equipment = {}, {}, {}, {}
        self.gates, self.effort, self.misbehave, self.is_chatty = {}, None, None, False
        self.open_gate = asyncio.Event()
        self.open_gate.set()
        self.calls: list[tuple[str, str, str]] = []
        self.logs: dict[str, dict[int, bytes]] = defaultdict(dict)
        self.losses: list[Loss] = []
        self.loop = asyncio.get_running_loop()
        self.simulator = self.loop.world
        self._layout = LayoutMachine(lambda _layout: None)
        self._storage_node = None

    # Nodes.

    async def start(self, *names, slots=2):
        """Start nodes, or restart them with their disks and without their segments.

        The nodes of the first call store the data, unless others were chosen before.
        """
        if not self.layout.nodes:
            self.store_on(name for name in names if self.zones.get(name, name) is not None)
        for name in names:
            self.nodes[name] = Node(self, name, slots)
            if name not in self.seen_alive:
                self.seen_alive.append(name)
        await asyncio.sleep(0.01)
        self.members_changed()

    async def start_storage(self):
        """Keep all data on a node that does nothing else, so that it fails apart from the jobs."""
        self.store_on([STORAGE_NODE])
        self._storage_node = Node(self, STORAGE_NODE, slots=0)
        await asyncio.sleep(0.01)

    def store_on(self, names):
        """Choose the nodes that store the data, before any node starts."""
        self._layout.apply(0, encode(AddNodes(tuple(map(StorageNode, names)))))

    async def crash(self, name, *, notice=True):
        """Kill the process of a node; gossip reports that at once if it is to `notice`."""
        node = self.nodes[name]
        node.machine.kill()
        node.crashed.set()
        self.died_at[name] = self.now
        if notice:
            self.seen_alive.remove(name)
            self.members_changed()
        await asyncio.sleep(0.001)  # until its peers see their connections break

    def members_changed(self):
        for node in self.living():
            for callback in node.members.callbacks:
                node.machine.loop.call_soon(callback, None)

    def living(self):
        return [node for node in self.nodes.values() if node.alive]

    def is_alive(self, name):
        return name in self.nodes and self.nodes[name].alive

    def wire(self, name):
        return self.wires.get(name, WIRE)

    # Faults.

    def lose(self, method, about="", **how):
        """Lose the messages between nodes whose method begins so, and that mention `about`."""
        self.losses.append(Loss(method, about.encode(), **how))
        return self.losses[-1]

    def lose_tags(self, start="", **how):
        """Make the tags whose names begin so unreachable. It needs `start_storage`."""
        assert self._storage_node, "a replica reaches its own tags without messages"
        return self.lose("dht/register/", f"t/{start}", **how)

    def fill_disk(self, name=STORAGE_NODE, free_bytes=0):
        """Let other programs' files take the rest of a disk. A node notices within a second."""
        files = self.disk(name).files
        files.foreign_bytes += files.free_bytes - free_bytes

    def free_disk(self, name=STORAGE_NODE):
        self.disk(name).files.foreign_bytes = 0

    @contextmanager
    def slow_disks(self, *names, sync_s):
        """Each sync that begins within the block takes `sync_s`, or up to ten times as long."""
        for name in names:
            self.disk(name).faults.slowness = sync_s / 0.5e-3
        yield
        for name in names:
            self.disk(name).faults.slowness = DISK_SLOWNESS

    def damage_log(self, name, job=JOB):
        """Flip a bit in the Raft state that a crashed node has stored for a job."""
        file, key = self.machine(name).devices["store log"], prefix(PREFIX + job) + b"hard"
        value = file.get(key)
        file._apply(key, bytes([value[0] ^ 1]) + value[1:])

    def machine(self, name):
        if name not in self.simulator.nodes:
            disk_of(SimNode(self.simulator, name)).faults.slowness = DISK_SLOWNESS
        return self.simulator.nodes[name]

    def disk(self, name):
        return disk_of(self.machine(name))

    # The Raft groups of jobs.

    @property
    def stored(self):
        """The names of the groups that each node has."""
        return {name: node.groups.names() for name, node in self.nodes.items()}

    @property
    def commits(self):
        return sum(map(len, self.logs.values()))

    def log(self, job=JOB):
        return [entry for _, entry in sorted(self.logs.get(PREFIX + job, {}).items())]

    def events(self, job=JOB):
        return [event for entry in self.log(job) for event in decode(entry, EventBatch).events]

    def members(self, job=JOB):
        """The group of a job on each living node that has opened it."""
        groups = {node.name: node.groups.get(PREFIX + job) for node in self.living()}
        return {name: group for name, group in groups.items() if group is not None}

    def leader(self, job=JOB):
        """The name of the living node that leads in the latest term, or None."""
        terms = {name: group.term for name, group in self.members(job).items() if group.is_leader}
        return max(terms, key=terms.get, default=None)

    def voters(self, job=JOB):
        """The voters as the leader knows them, old and new ones amid a change; () without one."""
        leader = self.leader(job)
        return self.members(job)[leader].all_voters if leader else ()

    def replica(self, job=JOB):
        """The leader's state machine."""
        return self.nodes[self.leader(job)].groups.replicas[PREFIX + job]

    async def transfer(self, to, job=JOB):
        """Make another voter the leader."""
        leader = self.leader(job)
        await self.nodes[leader].do(self.members(job)[leader].transfer(to))

    # The storage, as a client of a living node that stores data sees it.

    @property
    def layout(self):
        return self._layout.layout

    @property
    def keeper(self):
        return self._storage_node or next(n for n in self.living() if self.layout.node(n.name))

    @property
    def blobs(self):
        return self.keeper.remote(self.keeper.storage.blobs)

    @property
    def tags(self):
        return self.keeper.remote(self.keeper.storage.tags)

    @property
    def registers(self):
        return self.keeper.remote(self.keeper.storage.registers)

    @property
    def records(self):
        return self.keeper.remote(JobRecords(self.keeper.storage.registers))

    async def tag(self, name):
        """The entries of a tag; None if it does not exist."""
        try:
            return (await self.tags.get(name)).urls
        except NoSuchTag:
            return None

    async def tag_names(self):
        return list((await self.tags.list()).names)

    async def read(self, url):
        return await self.blobs.read(url.removeprefix("blob:"), limit_bytes=1 << 30)

    def blob_ids(self):
        """The blobs of which a living node that stores data has a copy."""
        nodes = [self._storage_node] if self._storage_node else self.living()
        keepers = [node for node in nodes if self.layout.node(node.name)]
        return {blob for node in keepers for blob, _size in node.storage.blobs.list_local()}

    async def counts(self, status):
        """The words that the results of a job count."""
        total: Counter[str] = Counter()
        for urls in status.results:
            total.update(decode(await self.read(urls[0]), dict[str, int]))
        return dict(total)

    def fetch(self, url, job):
        """The words of a text or of a segment; None for a segment that is lost."""
        if url.startswith("raw://"):
            return Counter(url.removeprefix("raw://").split())
        node, path = url.removeprefix("segment://").split("/", 1)
        return self.nodes[node].execution.segments.get((job, path)) if self.is_alive(node) else None

    # Waiting.

    @property
    def now(self):
        return self.simulator.now

    def spawn(self, work):
        return self.loop.create_task(work)

    async def until(self, condition, every_s=0.002):
        """Wait until a function or a coroutine function returns something true."""
        began = self.now
        async with asyncio.timeout(20):
            while not (await found if inspect.isawaitable(found := condition()) else found):  # noqa: ASYNC110 - state has no event
                await asyncio.sleep(max(every_s, (self.now - began) / 50))

    async def archived(self, job=JOB):
        await self.until(lambda: self.tag(f"disco:job:{job}"))

    async def ended(self, node, name):
        """The status of a job at its end, as a node reports it."""
        async with asyncio.timeout(20):
            since = -1
            while True:
                status = await self.nodes[node].jobs.wait(name, since=since, timeout_s=2.0)
                if status.status != "active":
                    return status
                since = status.version


@dataclass
class Loss:
    """Messages that get lost.

    Attributes:
        limit: The loss ends after this many messages.
        for_s: The loss ends this long after its first message.
        share: The probability that a message is lost.
        answers: Whether calls take effect, and only their responses are lost.
        silently: Whether callers wait for their timeout; else their connection breaks.
        count: How many messages were lost so far.
    """

    method: str
    about: bytes
    limit: float = math.inf
    for_s: float = math.inf
    share: float = 1.0
    answers: bool = False
    silently: bool = False
    count: int = 0
    _ends_at: float = math.inf

    def end(self):
        self.limit = 0

    def takes(self, method, body, now, rng):
        is_on = self.count < self.limit and now < self._ends_at
        is_meant = is_on and method.startswith(self.method) and self.about in body
        if not is_meant or rng.random() >= self.share:
            return False
        self.count += 1
        self._ends_at = min(self._ends_at, now + self.for_s)
        return True


class Node:
    """One start of a node, wired as in `peerdisco/node/assembly.py`.

    The test can await the methods of `jobs`, `listing`, `outputs` and `details`; see `remote`.
    """

    def __init__(self, world, name, slots):
        self.world, self.name, self.machine = world, name, world.machine(name)
        self.members, self.pauses = Members(world), Pauses()
        self.execution = Attempts(world, name, slots)
        self.crashed = asyncio.Event()
        config = replace(world.config, wire=world.wire(name))
        self.machine.boot(lambda: self._run(config))

    def _wire_up(self, config):
        machine, world = self.machine, self.world
        log, entropy = open_store(machine, "log"), machine.stream("entropy").randbytes
        self.peers = LossyPeers(self)
        self.groups = RecordedGroups(self, log)
        site = StorageContext(
            me=self.name,
            log=log,
            index=open_store(machine, "index"),
            disk=disk_of(machine),
            rpc=self.peers,
            members=self.members.for_storage(),
            rng=machine.stream("storage"),
            entropy=entropy,
            config=STORAGE,
            wall_time=machine.wall_time,
        )
        self.storage = storage = Storage(site, datagrams=None, owner_of=owner_of)
        storage.adopt(world.layout)
        ports = Ports(
            memo_store=None,
            me=self.name,
            rpc=self.peers,
            members=self.members,
            groups=self.groups,
            registers=storage.registers,
            blobs=storage.blobs,
            tags=storage.tags,
            usage=storage.usage,
            entries=EntryTags(storage, machine.wall_time, entropy),
            execution=self.execution,
            pauses=self.pauses,
            wall_time=machine.wall_time,
            rng=machine.stream("coordination"),
            read_spec=_read_spec,
            usable_bytes=storage.health.usable_bytes,
        )
        self.ports, self.coordination = ports, Coordination(ports, config)
        self.jobs = self.remote(self.coordination.jobs)
        self.listing = self.remote(self.coordination.jobs.listing)
        self.outputs = self.remote(self.coordination.outputs)
        self.details = self.remote(self.coordination.details)

    async def _run(self, config):
        self._wire_up(config)
        async with (
            self.peers.listening(None, PORT, web.RouteTableDef()),
            asyncio.TaskGroup() as tasks,
        ):
            tasks.create_task(self.groups.run())
            tasks.create_task(self.storage.run())
            await self.storage.wait_started()
            tasks.create_task(self.coordination.run())

    @property
    def alive(self):
        return not self.crashed.is_set()

    async def do(self, work):
        """Run a coroutine on this node. If the node crashes meanwhile, this never returns."""
        return await self.world.loop.on(self.machine.loop, work)

    def remote(self, part):
        """A part of this node whose coroutine methods the test can call."""
        return _Remote(self, part)

    async def call(self, peer, method, body, timeout=1.0):
        return await self.do(self.peers.call(peer, method, body, timeout=timeout))


class _Remote:
    def __init__(self, node, part):
        self._node, self._part = node, part

    def __getattr__(self, name):
        found = getattr(self._part, name)
        if not inspect.iscoroutinefunction(found):
            return found
        return lambda *arguments, **more: self._node.do(found(*arguments, **more))


class LossyPeers(Peers):
    """Notes the calls of a node, and loses those that `World.lose` names."""

    def __init__(self, node):
        super().__init__(
            node.name,
            Trusting(node.name),
            lambda peer: (node.world.machine(peer).ip, PORT),
            lambda peer, frame: node.groups.receive(peer, frame),
            lambda peer: node.groups.link_lost(peer),
            failures=(RaftError, StorageError, OSError),
        )
        self._world, self._rng = node.world, node.machine.stream("losses")
        self.handlers = self._handlers.calls

    async def call(self, peer, method, body, *, timeout):
        self._world.calls.append((self.me, peer, method))
        loss = self._loss(peer, method, body)
        if loss is None:
            return await super().call(peer, method, body, timeout=timeout)
        if loss.answers:
            await super().call(peer, method, body, timeout=timeout)
        if loss.silently:
            await asyncio.sleep(timeout)
            raise TimeoutError("no response in time")
        await asyncio.sleep(NETWORK.latency_s_max)
        raise ConnectionResetError("connection lost")

    def send(self, peer, frame):
        return self._loss(peer, RAFT, frame) is not None or self.links.send(peer, frame)

    def _loss(self, peer, method, body):
        losses, now = self._world.losses if peer != self.me else (), self._world.now
        return next((loss for loss in losses if loss.takes(method, body, now, self._rng)), None)


class RecordedGroups(Groups):
    """Shows the test the state machines of a node, and the commands that they apply."""

    def __init__(self, node, store):
        machine = node.machine
        network, rng = Network(node.peers), machine.stream("election")
        super().__init__(node.name, store, network, rng, generation=machine.boot_number)
        self._logs, self.replicas = node.world.logs, {}

    def _admit(self, name, recovered, machine):
        apply, self.replicas[name] = machine.apply, machine

        def record(index, command):
            assert command == self._logs[name].setdefault(index, command), "logs have diverged"
            return apply(index, command)

        machine.apply = record
        return super()._admit(name, recovered, machine)


class Trusting:
    """A `TransportSecurity` that believes the name that a caller gives, so names can be ids."""

    def __init__(self, me):
        self._me = me

    def server_context(self):
        return None

    client_context = server_context

    def request_headers(self, _server):
        return {"Caller": self._me}

    def identify(self, headers, _connection):
        return headers["Caller"]


class ClientLoop(NodeLoop):
    """The event loop of a test: a machine of a new simulated world, which runs when it runs."""

    def __init__(self):
        machine = SimNode(simulator.World(conditions=NETWORK), "test")
        super().__init__(machine)
        machine.loop = self

    def run_until_complete(self, future):
        return self.world.run_until_done(asyncio.ensure_future(future, loop=self), 3600.0)

    def close(self):
        self.world.close()

    @staticmethod
    async def on(loop, work):
        """Run a coroutine on another machine's loop, and wait for it on the running one."""
        task, done = loop.create_task(work), asyncio.Event()
        task.add_done_callback(lambda _: done.set())
        try:
            await done.wait()
        except asyncio.CancelledError:
            task.add_done_callback(lambda _: task.cancelled() or task.exception())
            task.cancel()
            raise
        return task.result()


async def _read_spec(pack):
    return decode(pack, JobSpec)
