"""Performs one run: starts a cluster and the program, injects faults, and checks the result."""

import shutil
import time
from collections.abc import Callable, Sequence
from contextlib import closing
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory

from failures_parts.machines import Machine, Site
from failures_parts.programs import program
from failures_parts.results import Case, Result, count_repeats, judge
from failures_parts.rows import OUTAGE_S, Fault, assign_roles, compute_ideal_s, plan_faults
from failures_parts.supervisor import TIMEOUT_S, Service
from failures_parts.system import System

EXIT_S_MAX = 60.0
"""How long the program may take to exit after its last line."""


def measure(case: Case, kind: type[System], limit_s: float, logs: Path | None) -> Result:
    """Perform one benchmark run, and copy its log files to the folder `logs`.

    Raises NotMeasured if the run is interrupted, or fails before its first task.
    """
    # Ray's sockets need a short path.
    with (
        TemporaryDirectory(prefix="pd", dir="/tmp") as folder,
        closing(Site(Path(folder), loses_power=case.row == "power")) as site,
    ):
        site.open()
        try:
            return _Run(case, kind(site)).measure(limit_s)
        finally:
            if logs is not None:
                target = logs / "-".join(map(str, case))
                shutil.rmtree(target, ignore_errors=True)
                shutil.copytree(site.folder / "logs", target)
                shutil.copy(site.folder / "starts", target)


class _Run:
    """Drives one run of the program on one system, and injects the planned faults."""

    def __init__(self, case: Case, system: System) -> None:
        self._case = case
        self._system = system
        self._folder = system.site.folder
        self._machines = [system.site.add_machine() for _ in range(program.MACHINES)]
        self._faults = plan_faults(case.row, case.seed, case.round)
        self._began_at = 0.0

    def measure(self, limit_s: float) -> Result:
        system = self._system
        service = system.start(self._machines)
        system.wait_until("the first task", partial(program.has_begun, self._folder))
        starts = program.read_starts(self._folder)
        self._began_at = min(start.at for start in starts if start.what != program.PROGRAM)
        home = [start.machine for start in starts if start.what == program.PROGRAM][-1]
        roles = assign_roles([machine.name for machine in self._machines].index(home))
        self._log(f"the first task started at {self._began_at}; the program is on {home}")

        idle_before, total_before = _read_cpu_ticks()
        took_s = self._follow(service, self._plan_actions(roles), limit_s)
        idle, total = _read_cpu_ticks()
        self._log(f"the last line came after {took_s} s")

        has_succeeded = took_s is not None and self._wait_for_success(service)
        rows = system.read_rows() if has_succeeded else None
        verdict, duplicates = judge(rows, program.compute_expected_rows())
        started = [start.what for start in program.read_starts(self._folder)]
        return Result(
            self._case,
            verdict,
            lost_s=round(took_s - compute_ideal_s(self._faults), 1) if has_succeeded else None,
            repeated_tasks=count_repeats([what for what in started if what != program.PROGRAM]),
            duplicate_rows=duplicates,
            steps=len(system.supervisor.steps),
            busy=round(1 - (idle - idle_before) / max(1, total - total_before), 2),
        )

    def _plan_actions(self, roles: dict[str, int]) -> list[tuple[float, Callable[[], None]]]:
        """Return the timed actions that inject the faults and end their outages.

        Faults that occur at the same time are injected by one action.
        """
        actions = []
        for at in dict.fromkeys(fault.at for fault in self._faults):
            faults = [fault for fault in self._faults if fault.at == at]
            numbers = [roles[fault.target] for fault in faults]
            actions.append((at, partial(self._inject, faults[0], numbers)))
            actions.append((at + OUTAGE_S[faults[0].kind], partial(self._heal, faults[0], numbers)))
            if faults[0].kind == "lose":
                lost = [self._machines[number] for number in numbers]
                actions.append((at + TIMEOUT_S, partial(self._system.repair, lost)))
        return sorted(actions, key=lambda action: action[0])

    def _follow(
        self, service: Service, actions: list[tuple[float, Callable[[], None]]], limit_s: float
    ) -> float | None:
        """Inject and heal faults at their planned times, until the program prints its last line.

        Return the seconds since the first task started, or None if the line never came.
        """
        while (now := time.monotonic() - self._began_at) < limit_s:
            has_ended = service.has_ended
            if program.LAST_LINE in self._system.supervisor.read_log(service):
                return now
            if has_ended:
                break
            while actions and actions[0][0] <= now:
                _, action = actions.pop(0)
                action()
            self._system.pause()
        return None

    def _wait_for_success(self, service: Service) -> bool:
        deadline = time.monotonic() + EXIT_S_MAX
        while not service.has_ended and time.monotonic() < deadline:
            self._system.pause()
        return service.process is not None and service.process.poll() == 0

    def _inject(self, fault: Fault, numbers: Sequence[int]) -> None:
        victims = [self._machines[number] for number in numbers]
        self._system.supervisor.faults += 1
        # All links are cut before any process dies, because a reset would announce the death.
        for machine in victims:
            machine.cut()
        self._log(f"{fault.kind} {' '.join(machine.name for machine in victims)}")
        if fault.kind != "split":
            stop = Machine.cut_power if fault.kind == "power" else Machine.kill
            for machine in victims:
                stop(machine)

    def _heal(self, fault: Fault, numbers: Sequence[int]) -> None:
        for number in numbers:
            if fault.kind == "replace":
                self._machines[number] = self._system.site.add_machine()
                self._system.join(self._machines[number])
            elif fault.kind == "power":
                self._machines[number].restore_power()
            else:
                self._machines[number].reconnect()
            self._log(f"{self._machines[number].name} is connected")

    def _log(self, text: str) -> None:
        """Log an event with both the wall time and the seconds since the run began.

        The two times let a reader match the event with the systems' own logs.
        """
        since_s = time.monotonic() - self._began_at
        with (self._folder / "logs" / "faults").open("a") as file:
            file.write(f"{time.strftime('%T')} {time.time():.2f} +{since_s:.2f} s: {text}\n")


def _read_cpu_ticks() -> tuple[int, int]:
    """Return the idle time and the total time of all cores so far."""
    ticks = [int(field) for field in Path("/proc/stat").read_text().split()[1:9]]
    return ticks[3] + ticks[4], sum(ticks)
