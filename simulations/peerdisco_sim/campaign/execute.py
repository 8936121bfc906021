"""Runs one simulation in four phases: startup, faults, recovery and final checks.

The fault phase tests safety: anything may fail, but no response may be wrong. The recovery phase
tests liveness: most nodes (the core) are repaired, and all other damage becomes permanent. Within a
time limit, every workload must then finish and the core must converge. Last, the checkers and
workloads run their final checks.
"""

import dataclasses
import logging
import math
import time
import traceback
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from types import MappingProxyType
from typing import Any, Protocol

from peerdisco_gossip import MemberState
from peerdisco_sim.checkers import CHECKERS
from peerdisco_sim.checkers.marks import merge_marks
from peerdisco_sim.network.network import Conditions
from peerdisco_sim.run.arena import Arena, Phase, Workload
from peerdisco_sim.run.injector import Injector, check_fault
from peerdisco_sim.run.schedule import BadSchedule, Schedule, check_params
from peerdisco_sim.run.settings import EXPLICIT_ONLY, GUARANTEES, RANGES
from peerdisco_sim.run.trust import Trust
from peerdisco_sim.scenarios import SCRIPTS
from peerdisco_sim.workloads import WORKLOADS
from peerdisco_sim.world.failures import Failure
from peerdisco_sim.world.machine import mover_faults_of
from peerdisco_sim.world.recorder import TimedEvent, record_logs
from peerdisco_sim.world.world import World

BOOT_S_MAX = 90.0
LIVENESS_S_MAX = 240.0
"""The seconds that the repaired nodes have to finish all work and converge after the faults."""

STEP_S = 0.25

type Factory = Callable[[Mapping[str, Any]], Workload]
"""Creates a workload from its parameters."""

NO_WORKLOADS: Mapping[str, Factory] = MappingProxyType({})


class Watcher(Protocol):
    """An object that observes a run without checking it, such as the timeline's sampler."""

    def begin(self, arena: Arena) -> None:
        """Install hooks in the simulated cluster (`arena`), before any node starts."""


@dataclass(slots=True)
class RunOutcome:
    """The full outcome of one simulated run, including its rule violations and its events.

    It also contains counters, and a hash of the run for checking reproducibility.

    Attributes:
        fired: The number of injected faults, by kind.
        missed: The number of faults that had no target, had no effect, or were due too late.
        steps: The number of callbacks and events that were dispatched.
        digest: A hash of network traffic, times and dispatch order; equal for equal seeds.
        operations: Client operations that were checked.
        histories: How many histories (the requests and responses of one tag or job) were judged.
        undecided: Histories that could not be judged within their budget.
        recovery_s: The duration of the recovery phase.
        facts: Measurements of workloads, by name.
        marks: How often each rare branch was reached; see `checkers/marks.py`.
    """

    schedule: Schedule
    failures: Sequence[Failure] = ()
    fired: dict[str, int] = field(default_factory=dict)
    missed: dict[str, int] = field(default_factory=dict)
    events: Sequence[TimedEvent] = ()
    virtual_s: float = 0.0
    steps: int = 0
    digest: str = ""
    cpu_s: float = 0.0
    operations: int = 0
    histories: int = 0
    undecided: int = 0
    recovery_s: float = 0.0
    facts: dict[str, float] = field(default_factory=dict)
    marks: dict[str, int] = field(default_factory=dict)


def execute(
    schedule: Schedule,
    *,
    log_level: int = logging.WARNING,
    more_workloads: Mapping[str, Factory] = NO_WORKLOADS,
    watchers: Sequence[Watcher] = (),
    is_last: bool = False,
) -> RunOutcome:
    """Run the simulation that a schedule describes.

    Failures inside the run are returned, and never raised.

    Log records of `log_level` and above are recorded as events. The schedule may name
    `more_workloads` in addition to `WORKLOADS`. `is_last` skips the cleanup, for a process that
    exits after this run.

    Raises BadSchedule if the schedule names something that does not exist.
    """
    workloads = {**WORKLOADS, **more_workloads}
    check(schedule, workloads)
    began = time.process_time()
    with World(schedule.seed) as world:
        execution = _Execution(world, schedule, workloads)
        for watcher in watchers:
            watcher.begin(execution.arena)
        try:
            with record_logs(world, execution.arena.recorder, log_level):
                execution.run()
        except Exception:
            if not world.failures:
                world.fail("harness", traceback.format_exc())
        finally:
            execution.close()
        outcome = execution.outcome()
        if is_last:
            world.abandon()
    outcome.cpu_s = time.process_time() - began
    return outcome


def check(schedule: Schedule, workloads: Mapping[str, Factory] = WORKLOADS) -> None:
    """Raise BadSchedule if the schedule contains an unknown name or an invalid value."""
    for fault in schedule.faults:
        check_fault(fault)
    for spec in schedule.workloads:
        if spec.kind not in workloads:
            raise BadSchedule(f"unknown workload {spec.kind!r}; choose from {', '.join(workloads)}")
        workloads[spec.kind](spec.params)
    for name in schedule.checkers:
        if name not in CHECKERS:
            raise BadSchedule(f"unknown checker {name!r}; choose from {', '.join(CHECKERS)}")
    for name, value in schedule.knobs.items():
        if name not in {*RANGES, *GUARANTEES, *EXPLICIT_ONLY}:
            raise BadSchedule(f"unknown setting {name!r}; see peerdisco_sim/run/settings.py")
        if isinstance(value, str | bool):
            raise BadSchedule(f"the setting {name} must be a number, not {value!r}")
        if not 0 < value < math.inf:
            raise BadSchedule(
                f"the setting {name} cannot be {value}; it must be positive and finite"
            )
    if schedule.script not in ("", *SCRIPTS):
        raise BadSchedule(f"unknown script {schedule.script!r}; known: {', '.join(SCRIPTS)}")
    if schedule.script and (schedule.faults or schedule.workloads):
        raise BadSchedule("a schedule with a script cannot have faults or workloads")
    check_params("the network", schedule.network, dataclasses.asdict(Conditions()))


class _Execution:
    def __init__(self, world: World, schedule: Schedule, workloads: Mapping[str, Factory]) -> None:
        self.world = world
        self.schedule = schedule
        self.conditions = Conditions(**schedule.network)
        self.arena = Arena(world, schedule)
        self.injector = Injector(self.arena, self.conditions)
        self.trust = Trust(self.injector)
        names = schedule.checkers or tuple(CHECKERS)
        self.checkers = [CHECKERS[name](self.arena) for name in names]
        self.workloads: list[Workload] = [
            workloads[spec.kind](spec.params) for spec in schedule.workloads
        ]
        self._running = self._operations = 0
        self._recovery_s = 0.0

    def run(self) -> None:
        """Run all phases of the schedule, stopping at the first violation."""
        if self.schedule.script:
            self._operations = SCRIPTS[self.schedule.script](self.arena)
            self.injector.fired.update(self.arena.cluster.faults)
            return
        for act in (self._boot, self._inject_faults, self._recover, self._final_checks):
            act()
            if self.world.failures:
                return

    def close(self) -> None:
        """Let workloads undo the patches that they have applied to this Python process."""
        for workload in self.workloads:
            close = getattr(workload, "close", None)
            if close is not None:
                close()

    def _boot(self) -> None:
        self.arena.enter(Phase.BOOT)
        for checker in self.checkers:
            checker.begin()
        for number in range(1, self.schedule.nodes + 1):
            self.arena.add_node(f"n{number}")
        self.arena.born = dict.fromkeys(self.arena.born, 0.0)
        self._wait_until_clear(self._describe_unbooted, BOOT_S_MAX)
        self.world.network.conditions = self.conditions

    def _inject_faults(self) -> None:
        arena = self.arena
        arena.enter(Phase.FAULTS)
        for number, workload in enumerate(self.workloads):
            task = arena.spawn(lambda w=workload: w.run(arena), f"client-{number}")  # type: ignore[misc]  # mypy does not infer defaults of lambdas
            self._running += 1
            task.add_done_callback(self._on_workload_ended)
        self.injector.begin(self.schedule.faults)
        if self.schedule.trusting:
            self.trust.begin()
        self.world.run_for(self.schedule.duration_s)

    def _recover(self) -> None:
        arena = self.arena
        arena.stopping = True
        if self.schedule.trusting and self.schedule.heal:
            self.trust.settle()
        began = self.world.now
        arena.core = (
            self.injector.choose_core() if self.schedule.heal else tuple(arena.cluster.names)
        )
        arena.enter(Phase.RECOVERY)
        if self.schedule.heal:
            self.injector.recover(arena.core)
        self._wait_until_clear(self._describe_unfinished, LIVENESS_S_MAX)
        self._recovery_s = self.world.now - began

    def _final_checks(self) -> None:
        self.arena.enter(Phase.REST)
        for workload in self.workloads:
            workload.verify()
        for checker in self.checkers:
            # Final checks take time too, in which a delayed message may arrive.
            self._wait_until_clear(self._describe_unfinished, LIVENESS_S_MAX)
            checker.at_rest()

    # -- waiting -----------------------------------------------------------------------------

    def _wait_until_clear(self, missing: Callable[[], str], seconds: float) -> None:
        """Advance virtual time until `missing()` returns "".

        If that takes longer than `seconds`, a violation is reported.
        """
        deadline = self.world.now + seconds
        while not self.world.failures and (what := missing()):
            if self.world.now >= deadline:
                phase = self.arena.phase.value
                self.arena.fail(f"{phase} takes too long", f"after {seconds:.0f} s: {what}")
                return
            self.world.run_for(STEP_S)

    def _describe_unbooted(self) -> str:
        nodes = {name: self.arena.node(name) for name in self.arena.cluster.names}
        down = [name for name, node in nodes.items() if node is None]
        if down:
            return f"not ready: {', '.join(down)}"
        sizes = {n: len(node.storage.layout.nodes) for n, node in nodes.items() if node}
        storing = sum(self.arena.place(name).stores for name in nodes)
        short = [name for name, size in sizes.items() if size < storing]
        return f"no layout of all nodes on {', '.join(short)}" if short else ""

    def _describe_unfinished(self) -> str:
        """Describe what the repaired nodes still have to do, or return "" if they have finished."""
        if self._running:
            names = ", ".join(
                part.name for part in self.workloads if not getattr(part, "done", False)
            )
            return f"workloads still run: {names}"
        arena = self.arena
        down = [name for name in arena.core if arena.node(name) is None]
        if down:
            return f"not ready: {', '.join(down)}"
        if self.schedule.heal and (unseen := self._describe_unseen()):
            return unseen
        waiting = (part.waiting_for() for part in self.checkers)
        return next(filter(None, waiting), "")

    def _describe_unseen(self) -> str:
        """Describe a repaired node that does not see another repaired node as alive.

        Returns "" if they all see each other.
        """
        nodes = self.arena.nodes(self.arena.core)
        ids = {name: node.identity.node_id for name, node in nodes.items()}
        for name, node in nodes.items():
            for other, node_id in ids.items():
                member = node.membership.member(node_id)
                if member is None or member.state is not MemberState.ALIVE:
                    return f"{name} does not see {other} alive"
        return ""

    def _on_workload_ended(self, _: object) -> None:
        self._running -= 1

    def outcome(self) -> RunOutcome:
        world = self.world
        self.arena.recorder.closed = True
        for client in self.arena.clients:
            client.abandon()
        return RunOutcome(
            schedule=self.schedule,
            failures=tuple(world.failures),
            fired=dict(self.injector.fired),
            missed=dict(+self.injector.missed),
            events=self.arena.recorder.events,
            virtual_s=world.now,
            steps=world.steps,
            digest=world.digest,
            operations=self._operations + sum(workload.operations for workload in self.workloads),
            histories=sum(getattr(checker, "histories", 0) for checker in self.checkers),
            undecided=sum(getattr(checker, "undecided", 0) for checker in self.checkers),
            recovery_s=self._recovery_s,
            marks=merge_marks(
                [
                    *self.checkers,
                    *self.workloads,
                    self.trust,
                    *map(mover_faults_of, self.world.nodes.values()),
                ]
            ),
            facts={k: v for w in self.workloads for k, v in getattr(w, "facts", {}).items()},
        )
