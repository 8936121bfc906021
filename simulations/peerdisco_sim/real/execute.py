"""Runs a schedule on real daemons, from their start to the final checks.

The fault phase runs in real time. Then everything is healed and restarted. Within `SETTLE_S_MAX`
the daemons must agree again, running jobs must finish with exact results, and all acknowledged data
must be readable. It is also a violation if a daemon exits by itself, logs a traceback, or does not
stop when asked to.
"""

import collections
import heapq
import itertools
import random
import threading
import time
from collections.abc import Callable, Collection
from dataclasses import dataclass, field

from peerdisco.errors import PeerdiscoError
from peerdisco_sim.real.abilities import Abilities
from peerdisco_sim.real.cluster import RealCluster, open_cluster
from peerdisco_sim.real.inflict import RealInjector
from peerdisco_sim.real.namespaces import run_inside
from peerdisco_sim.real.shell import ToolFailed
from peerdisco_sim.real.targets import NotNow, RealTargetResolver, Skipped
from peerdisco_sim.real.workload import TASK, Clients
from peerdisco_sim.run.schedule import Fault, Schedule
from peerdisco_sim.version import code_version

SETTLE_S_MAX = 120.0
END_S_MAX = 10.0
"""The maximum time by which a process may outlive its job or its daemon."""
WATCH_S = 0.5
WAIT_S, LOOK_AGAIN_S = 6.0, 0.3
"""How long a fault waits for a target (unless it sets `wait_s`), and the polling interval."""

Log = Callable[[str], None]


@dataclass(slots=True)
class RealReport:
    """The faults, operations and violations of one run on real daemons.

    Attributes:
        nodes: The initial size of the cluster.
        replay: The command that reproduces the run.
        faults: Counts of injected faults, by kind.
        skipped: Counts of faults that were not injected, by kind and reason.
        violations: Rule and detail.
        operations: Client operations that got a response, including jobs.
        jobs: Jobs that finished with exact counts.
        unknown: Operations without a response.
        depths: Counts of killed descendants of daemons, by depth; children have depth 1.
    """

    seed: int
    nodes: int
    replay: str
    lasted_s: float = 0.0
    faults: collections.Counter[str] = field(default_factory=collections.Counter)
    skipped: collections.Counter[str] = field(default_factory=collections.Counter)
    violations: list[tuple[str, str]] = field(default_factory=list)
    operations: int = 0
    jobs: int = 0
    unknown: int = 0
    depths: collections.Counter[int] = field(default_factory=collections.Counter)

    def text(self) -> str:
        head = (
            f"seed {self.seed}: {self.nodes} real nodes, {self.lasted_s:.0f} s, "
            f"{sum(self.faults.values())} faults, {self.operations} operations "
            f"({self.unknown} unknown), {self.jobs} jobs"
        )
        lines = [head + (": FAILED" if self.violations else ": all exact")]
        if self.depths:
            depths = ", ".join(
                f"{count} at depth {depth}" for depth, count in sorted(self.depths.items())
            )
            lines.append(f"  processes ended below daemons: {depths}")
        lines += [f"  skipped {count}x {what}" for what, count in sorted(self.skipped.items())]
        lines += [f"  {rule}: {detail}" for rule, detail in self.violations]
        if self.violations:
            lines.append(f"replay: {self.replay}  # {code_version()}")
        return "\n".join(lines)


def execute_real(schedule: Schedule, abilities: Abilities, log: Log, replay: str) -> RealReport:
    """Run a fault schedule on real daemons, and report the rule violations.

    This raises an exception only if the cluster cannot start.
    """
    report = RealReport(schedule.seed, schedule.nodes, replay)
    report.skipped.update(left_out(schedule))
    began = time.monotonic()
    interrupted = threading.Event()
    with open_cluster(abilities) as cluster:
        run = _RealExecution(cluster, schedule, abilities, report, interrupted, log)
        try:
            run_inside(cluster.client_host, run.run)
        except BaseException:
            interrupted.set()
            raise
    report.lasted_s = time.monotonic() - began
    return report


def left_out(schedule: Schedule) -> list[str]:
    """Describe the parts of a schedule that real daemons ignore, each with the reason."""
    parts: dict[str, tuple[Collection[str], str]] = {
        "places": (["n1 and others"] if schedule.places else [], "all nodes are equal here"),
        "knobs": (schedule.knobs, "real daemons use the defaults"),
        "network": (schedule.network, "the real network is used"),
        "workloads": ([spec.kind for spec in schedule.workloads], "built-in clients are used"),
        "checkers": (schedule.checkers, "real daemons are not instrumented"),
        "heal": ([] if schedule.heal else ["false"], "everything is healed here"),
    }
    return [f"{part} {', '.join(names)}: {why}" for part, (names, why) in parts.items() if names]


class _RealExecution:
    def __init__(
        self,
        cluster: RealCluster,
        schedule: Schedule,
        abilities: Abilities,
        report: RealReport,
        interrupted: threading.Event,
        log: Log,
    ) -> None:
        self._cluster = cluster
        self._schedule = schedule
        self._abilities = abilities
        self._report = report
        self._interrupted = interrupted
        self._log = log
        self._clients = Clients(cluster.rest, schedule.seed, self._fail)
        self._agenda: list[tuple[float, int, Callable[[], None]]] = []
        self._serial = itertools.count()
        self._pending = list(schedule.faults)
        self._began = 0.0

    def run(self) -> None:
        """Start the daemons, inject the faults, repair the cluster and run the final checks."""
        self._cluster.start(self._schedule.nodes)
        self._cluster.wait_settled()
        self._log(f"{self._schedule.nodes} daemons are one cluster")
        injector = self._make_injector()
        self._clients.start()
        self._inject_all(injector)
        self._log("the fault phase is over: healing everything")
        injector.heal()
        try:
            # A daemon whose disk was full at the end of the fault phase may exit only now.
            self._cluster.wait_settled(SETTLE_S_MAX, lambda: self._tick(injector))
        except PeerdiscoError as error:
            self._fail("no agreement", str(error))
        self._clients.stop()
        self._clients.judge()
        self._judge_processes("a program outlives the task that started it", TASK)
        self._judge_daemons()
        self._judge_processes("a process outlives its daemon")
        self._report.depths = injector.depths
        self._report.operations = self._clients.operations
        self._report.jobs = self._clients.jobs
        self._report.unknown = self._clients.unknown

    def _make_injector(self) -> RealInjector:
        draws = random.Random(f"{self._schedule.seed}/real/choices")
        targets = RealTargetResolver(self._cluster, lambda: self._clients.running_job, draws)
        return RealInjector(
            self._cluster,
            self._abilities,
            targets,
            self._later,
            draws,
            self._clients.may_lose_process,
        )

    def _inject_all(self, injector: RealInjector) -> None:
        self._began = time.monotonic()
        for fault in self._schedule.faults:
            self._at(fault.at, lambda fault=fault: self._inflict(injector, fault))  # type: ignore[misc]  # mypy does not infer defaults of lambdas
        while (now := self._now()) < self._schedule.duration_s:
            until = min(self._agenda[0][0] if self._agenda else now + WATCH_S, now + WATCH_S)
            if self._interrupted.wait(max(0.0, until - now)):
                raise KeyboardInterrupt
            self._tick(injector)
        self._agenda.clear()
        for fault in list(self._pending):
            self._skip(fault, "the fault phase was over")

    def _tick(self, injector: RealInjector) -> None:
        """Inject the faults that are due, and check which daemons have exited."""
        while self._agenda and self._agenda[0][0] <= self._now():
            _, _, action = heapq.heappop(self._agenda)
            try:
                action()
            except ToolFailed as error:
                self._fail("harness", str(error))
        self._watch(injector)

    def _inflict(self, injector: RealInjector, fault: Fault) -> None:
        try:
            victims = injector.inflict(fault)
        except Skipped as reason:
            deadline = fault.at + float(fault.params.get("wait_s", WAIT_S))
            if isinstance(reason, NotNow) and self._now() < deadline:
                self._later(LOOK_AGAIN_S, lambda: self._inflict(injector, fault))
            else:
                self._skip(fault, reason)
            return
        self._pending.remove(fault)
        self._report.faults[fault.kind] += 1
        self._log(f"{self._now():6.1f} s  {fault.kind} {victims}")
        if rest := injector.left_out(fault):
            self._report.skipped[f"{fault.kind}: without {rest}"] += 1

    def _skip(self, fault: Fault, reason: Skipped | str) -> None:
        self._pending.remove(fault)
        self._report.skipped[f"{fault.kind}: {reason}"] += 1
        victim = fault.target or "the network"
        self._log(f"{self._now():6.1f} s  skipped {fault.kind} of {victim}: {reason}")

    def _watch(self, injector: RealInjector) -> None:
        """Restart daemons that exited because of a disk fault, and report any other exit."""
        for name, daemon in self._cluster.daemons.items():
            if daemon.is_running or name in injector.expected_down:
                continue
            if injector.may_end(name, daemon.quiet_s()):
                injector.supervise(daemon)
            else:
                injector.expected_down[name] = None
                self._fail("a daemon exited by itself", f"{name}:\n{daemon.tail()}")

    def _judge_daemons(self) -> None:
        for name, daemon in self._cluster.daemons.items():
            if daemon.is_running and not daemon.stop():
                self._fail("does not stop", f"{name}:\n{daemon.tail()}")
            for line, count in collections.Counter(daemon.tracebacks()).items():
                self._fail("unhandled exception", f"{name}, {count} times: {line}")

    def _judge_processes(self, rule: str, *marks: str) -> None:
        """Check that all processes with the environment entries `marks` exit in time.

        Otherwise, a violation of `rule` is reported.
        """
        deadline = time.monotonic() + END_S_MAX
        while left := self._cluster.processes(*marks):
            if time.monotonic() > deadline:
                commands = collections.Counter(left.values())
                words = ", ".join(f"{count}x {command}" for command, count in commands.items())
                self._fail(rule, words)
                return
            time.sleep(WATCH_S)

    def _fail(self, rule: str, detail: str) -> None:
        self._report.violations.append((rule, detail))
        self._log(f"VIOLATION {rule}: {detail}")

    def _later(self, seconds: float, action: Callable[[], None]) -> None:
        self._at(self._now() + seconds, action)

    def _at(self, when: float, action: Callable[[], None]) -> None:
        heapq.heappush(self._agenda, (when, next(self._serial), action))

    def _now(self) -> float:
        """Return the seconds since the fault phase began."""
        return time.monotonic() - self._began
