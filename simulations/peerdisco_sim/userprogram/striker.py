"""`Striker`: records the steps of a trial, and injects the trial's fault at its step."""

import contextlib
import math
import time
from collections import Counter
from collections.abc import Sequence

from peerdisco.client.cluster import Cluster
from peerdisco.client.errors import NotFound
from peerdisco.client.simulating import Event
from peerdisco_sim.real.daemons import Daemon
from peerdisco_sim.userprogram.plan import DURING_JOBS, Fault, FaultKind, Place, Step
from peerdisco_sim.userprogram.testbed import Testbed

DOWN_S = 5.0
"""How long a single lost node stays down, unless the next loss is due earlier."""
COORDINATOR_S_MAX = 30.0
SERVE_S = 0.2


class Striker:
    """Releases the processes that wait at a step, after any fault that is due there.

    Attributes:
        night: The number of the current night, which the trial sets.
        strikes: A description of each loss or failure so far.
    """

    def __init__(self, testbed: Testbed, client: Cluster, fault: Fault | None) -> None:
        self.night = 0
        self.strikes: list[str] = []
        self._testbed = testbed
        self._client = client
        self._fault = fault
        self._steps: list[tuple[Step, str]] = []
        self._occurrences = Counter[Place]()
        self._jobs_with_tasks = {""}
        self._target_job = ""
        self._struck_stages: set[str] = set()
        self._program_pid = 0
        self._restart_at = math.inf

    @property
    def steps(self) -> list[Step]:
        """The steps at which a fault can strike, which excludes jobs that finished no task."""
        return [step for step, job in self._steps if job in self._jobs_with_tasks]

    def serve(self) -> None:
        """Handle the events of the next `SERVE_S` seconds."""
        deadline = time.monotonic() + SERVE_S
        if time.monotonic() >= self._restart_at:
            self._restart_at = math.inf
            self._testbed.restart()
        while (left_s := deadline - time.monotonic()) > 0:
            if pause := self._testbed.supervisor.next_pause(left_s):
                with pause.connection:
                    if pause.event.kind == "task":
                        self._on_task(pause.event)
                        pause.release()
                    else:
                        pause.release(self._on_step(pause.event))

    def _on_step(self, event: Event) -> str:
        """Record a step of the program, and return the reason why the program must fail, if any."""
        self._program_pid = event.pid
        first = Place(self.night, event.kind, event.stack)
        place = Place(self.night, event.kind, event.stack, self._occurrences[first])
        self._occurrences[first] += 1
        subject = event.subject.replace(str(self._testbed.shared), "{shared}")
        self._steps.append((Step(len(self._steps) + 1, place, subject), event.job))
        if self._fault is None or place != self._fault.step.place:
            return ""
        if self._fault.kind in DURING_JOBS:
            self._target_job = event.job
        elif self._fault.kind is FaultKind.NIGHT:
            self.strikes.append(f"failed night {self.night}")
            return "the simulation makes this night fail"
        elif self._fault.kind is FaultKind.ALL:
            self._lose(self._testbed.daemons)
            self._recover()
        elif daemon := self._testbed.find_daemon(event.pid):
            self._lose([daemon])
        return ""

    def _on_task(self, event: Event) -> None:
        """Lose the target job's coordinator once, or one of its workers in each stage."""
        self._jobs_with_tasks.add(event.job)
        if self._fault is None or event.job != self._target_job:
            return
        if self._fault.kind is FaultKind.COORDINATOR:
            self._target_job = ""
            self._lose([self._find_coordinator(event.job)])
        elif event.subject not in self._struck_stages:
            daemon = self._testbed.find_daemon(event.pid)
            if daemon is not None:
                self._struck_stages.add(event.subject)
                self._find_coordinator(event.job)  # A task can finish before its job is accepted.
                self._recover()
                self._lose([daemon])

    def _find_coordinator(self, job: str) -> Daemon:
        cluster = self._testbed.cluster
        name = ""

        def is_known() -> bool:
            nonlocal name
            with contextlib.suppress(NotFound):
                name = self._client.job(job).coordinator
            return name in cluster.daemons

        cluster.wait(is_known, COORDINATOR_S_MAX, f"the job {job} has found no coordinator")
        return cluster.daemons[name]

    def _lose(self, daemons: Sequence[Daemon]) -> None:
        host = self._testbed.find_daemon(self._program_pid)
        self._testbed.kill(daemons)
        self._restart_at = time.monotonic() + DOWN_S
        for daemon in daemons:
            self.strikes.append(f"killed {daemon.name}{' with the program' * (daemon is host)}")

    def _recover(self) -> None:
        self._testbed.restart()
        self._testbed.cluster.wait_settled()
