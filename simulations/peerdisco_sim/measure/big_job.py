"""Measures one large job on a large simulated cluster, taking real CPU time into account.

All daemons first start and agree on a layout, at no cost. Then the meter starts, one node accepts
the job, and a client on another node follows its status. The tasks only take time, and run no
worker code. Machines that do not hold the job's log may be killed during the job, and their ports
then refuse connections. With `partitions`, the job also has reduce tasks, whose shuffle is only
modelled (`shuffle.py`).
"""

import zlib
from collections.abc import Callable, Generator, Iterable
from typing import override

import msgspec

from peerdisco.config import NodeConfig
from peerdisco.jobpack import PYTHON, build, classic_stages
from peerdisco.messages import JobSpec
from peerdisco.node.assembly import Node
from peerdisco.node.coordination.state.log_events import JobPhase
from peerdisco.node.coordination.state.state import JobState
from peerdisco.node.coordination.state.status_messages import JobStatus
from peerdisco.node.joining.identity import save_secret
from peerdisco.node.node import run_node
from peerdisco.spec.messages.task_messages import Finished
from peerdisco.worker.messages import Completed, encode
from peerdisco_common.urls import raw_url
from peerdisco_sim.measure.memory import bytes_held
from peerdisco_sim.measure.meter import Callback, Meter
from peerdisco_sim.measure.shuffle import ModelWorker, ShuffleModel
from peerdisco_sim.run.daemon import HTTP_PORT, PEER_PORT, SECRET, ReadyNodes
from peerdisco_sim.world.cluster import Cluster
from peerdisco_sim.world.files import SimFiles
from peerdisco_sim.world.machine import sim_machine
from peerdisco_sim.world.node import SimNode
from peerdisco_sim.world.processes import ServiceFactory, WorkerCosts, WorkerService
from peerdisco_sim.world.world import World

JOB = "big@measured"
SEEDS = 3
START_S_MAX = 300.0
JOB_S_MAX = 600.0
STEP_S = 0.25
STATUS_WAIT_S = 5.0
JOIN_AFTER_S = 2.0
"""The delay before a new node enters the layout. It is short, because startup is not measured."""


class Plan(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The size of the job and the cluster to measure.

    Attributes:
        slots: The slots of each node.
        task_s: The duration of each task.
        killed: The number of machines to kill; none of them holds the job's log.
        killed_at: Seconds from the submission, or from the start of the reduces, to the kill.
        partitions: How many reduces there are; 0 for none.
    """

    nodes: int = 200
    slots: int = 32
    tasks: int = 50_000
    task_s: float = 1.0
    killed: int = 2
    killed_at: float = 3.0
    seed: int = 1
    partitions: int = 0

    @property
    def ideal_s(self) -> float:
        """The duration that the job would have if coordination took no time."""
        slots = self.nodes * self.slots
        return -(-self.tasks // slots + -self.partitions // slots) * self.task_s


class Recording(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A measured run, which can be repeated exactly with the same code."""

    plan: Plan
    costs: bytes

    @classmethod
    def of(cls, plan: Plan, meter: Meter) -> Recording:
        """Create the recording of a finished run, from the CPU times that `meter` measured."""
        return cls(plan, zlib.compress(meter.costs))

    def meter(self) -> Meter:
        """Return a `Meter` that replays the recorded CPU times instead of measuring them."""
        return Meter(zlib.decompress(self.costs))


class Measurements(msgspec.Struct, frozen=True):
    """The duration, CPU time and memory that a measured job needed.

    Attributes:
        makespan_s: From the submission to its end, as a client sees it.
        terms: How many coordinators the job has had.
        callback_ms_max: The longest time for which an event loop was blocked.
        busiest_s: CPU seconds of the busiest node's loop.
        digest: A hash of all network traffic and its times.
        coordinator_mb: The coordinator's memory for the job and its log, near the job's end.
    """

    makespan_s: float
    terms: int
    callback_ms_max: float
    busiest_s: float
    slowest: list[Callback]
    digest: str
    coordinator_mb: float = 0.0


class Sleeper(WorkerService):
    """A worker whose tasks take time but run no code."""

    done = encode(Completed(Finished(()), again=True))

    def __init__(self, _files: SimFiles) -> None:
        pass

    @override
    def handle(self, frame: bytes) -> Generator[bytes, bytes | None]:
        """Respond immediately, because the simulated process adds the task's duration."""
        yield self.done


def measure(plan: Plan, meter: Meter) -> Measurements:
    """Run the job once. Raises AssertionError when it does not succeed."""
    with World(plan.seed) as world:
        cluster, ready = start_cluster(world, plan, ModelWorker if plan.partitions else Sleeper)
        model = ShuffleModel(plan.partitions)
        if plan.partitions:
            for name, node in ready.nodes.items():
                model.install(cluster.node(name), node)
        meter.start(world)
        began = world.now
        watch = _Watch(
            world, plan, ready, lambda: model.dead.extend(_kill(cluster, ready, plan.killed))
        )
        submission = ready.nodes["n1"].coordination.jobs.submit(
            pack_of((raw_url(str(number)) for number in range(plan.tasks)), plan.partitions)
        )
        world.run_until_done(cluster.node("n1").spawn(submission), JOB_S_MAX)
        following = cluster.node("n2").spawn(follow(ready.nodes["n2"]))
        status = world.run_until_done(following, JOB_S_MAX)
        assert status.status is JobPhase.READY, status.error
        return Measurements(
            makespan_s=round(world.now - began, 3),
            terms=status.term,
            callback_ms_max=round(1000 * meter.top[0].cost_s, 1),
            busiest_s=round(max(meter.busy_s.values()), 2),
            slowest=meter.top,
            digest=world.digest,
            coordinator_mb=round(watch.held_bytes / 1e6, 1),
        )


class _Watch:
    """Observes the job's coordinator, to measure its memory and to time machine kills."""

    def __init__(
        self, world: World, plan: Plan, ready: ReadyNodes, kill: Callable[[], None]
    ) -> None:
        self._world = world
        self._plan = plan
        self._ready = ready
        self._kill: Callable[[], None] | None = kill
        self.held_bytes = 0
        world.after(0.0, self._look)

    def _look(self) -> None:
        hosted = (node.coordination.groups._hosted.get(JOB) for node in self._ready.nodes.values())
        coordinator = next(
            (group.coordinator for group in hosted if group and group.coordinator), None
        )
        state = coordinator._replica.state if coordinator else JobState()
        is_last = len(state.stages) == 1 + bool(self._plan.partitions)
        if self._kill is not None and (is_last or not self._plan.partitions):
            self._world.after(self._plan.killed_at, self._kill)
            self._kill = None
        if is_last and not state.lacks_inputs and not any(map(len, state.idle)):
            self.held_bytes = bytes_held(coordinator)
        else:
            self._world.after(STEP_S, self._look)


def start_cluster(
    world: World,
    plan: Plan,
    worker: ServiceFactory = Sleeper,
    costs: WorkerCosts | None = None,
) -> tuple[Cluster, ReadyNodes]:
    """Start a cluster of storage nodes, and wait until all agree on the storage layout."""
    costs = costs or WorkerCosts(frame_s=plan.task_s, byte_s=0.0, jitter=0.0)

    async def daemon(sim: SimNode, seeds: tuple[tuple[str, int], ...]) -> None:
        machine = sim_machine(sim, worker, costs=costs, setting=_setting)
        await save_secret(machine.disk, SECRET)
        config = NodeConfig(
            sim.name,
            (sim.ip, PEER_PORT),
            peer_port=PEER_PORT,
            http_port=HTTP_PORT,
            slots=plan.slots,
            seeds=seeds,
        )
        await run_node(machine, config, lambda node: ready.add(sim, node))

    cluster = Cluster(world, daemon)
    ready = ReadyNodes()
    seeds: tuple[tuple[str, int], ...] = ()
    for number in range(1, plan.nodes + 1):
        sim = cluster.start(f"n{number}", seeds)
        if number <= SEEDS:
            seeds = (*seeds, (sim.ip, PEER_PORT))
    run_until(world, lambda: _agree(ready, plan.nodes))
    return cluster, ready


def _setting[T](name: str, default: T) -> T:
    return type(default)(JOIN_AFTER_S) if name == "layout.join_after_s" else default  # type: ignore[call-arg]  # a float


def _agree(ready: ReadyNodes, nodes: int) -> bool:
    """Return True if every node's storage layout includes all nodes."""
    known = ready.nodes.values()
    return len(known) == nodes and all(len(node.storage.layout.nodes) == nodes for node in known)


def run_until(world: World, holds: Callable[[], bool]) -> None:
    """Advance a starting cluster until a condition holds."""
    end = world.now + START_S_MAX
    while not holds():
        assert not world.failures, world.failures[0].line()
        assert world.now < end, "the cluster did not start"
        world.run_for(STEP_S)


def pack_of(inputs: Iterable[str], partitions: int = 0) -> bytes:
    """Build a serialized job with one map task per input and one reduce task per partition."""
    spec = JobSpec(
        name=JOB,
        owner="measured",
        stages=classic_stages(maps=True, reduces=bool(partitions), partitions=partitions),
        inputs=tuple((url,) for url in inputs),
        partitions=partitions,
        python=PYTHON,
    )
    return build(spec, {"map": None})


async def follow(node: Node, job: str = JOB) -> JobStatus:
    """Wait for a job's end as a client does, and return its final status."""
    jobs = node.coordination.jobs
    status = await jobs.status(job)
    while status.status is JobPhase.ACTIVE:
        status = await jobs.wait(job, since=status.version, timeout_s=STATUS_WAIT_S)
    return status


def _kill(cluster: Cluster, ready: ReadyNodes, count: int) -> list[str]:
    """Kill some machines that do not store the job's Raft log, and return their node IDs."""
    voters = [name for name in cluster.names if _hosts(ready.nodes[name])]
    others = [name for name in cluster.names[2:] if name not in voters]
    killed = [ready.nodes[name].identity.node_id for name in others[:count]]
    for name in others[:count]:
        cluster.kill(name)
    return killed


def _hosts(node: Node) -> bool:
    return f"job/{JOB}" in node.groups.names()
