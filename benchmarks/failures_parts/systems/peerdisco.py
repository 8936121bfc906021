"""Sets up peerdisco as the README does, with default settings and no retry loop for the program."""

import json
import re
import shlex
import sys
from collections.abc import Sequence

from failures_parts.machines import PROGRAMS, Machine
from failures_parts.programs.program import MACHINES, SLOTS
from failures_parts.supervisor import Service
from failures_parts.system import NotMeasured, System

COMMAND = (sys.executable, "-m", "peerdisco")
ANY_STATUS = range(-64, 256)
STATUS_PAUSE_S = 2.0


class Peerdisco(System):
    """A peerdisco cluster of three nodes, which receives the program from a fourth machine.

    The program is submitted with `peerdisco run`.
    """

    JOIN_AFTER_S = 30.0
    """How long a new node waits before it stores data. Asking earlier would only waste CPU time."""

    def start(self, machines: Sequence[Machine]) -> Service:
        self._first_machines = tuple(machines)
        first = self._start_node(machines[0], ["--http", "0.0.0.0:8989"])
        self.wait_for_line(first, "your_job.py")
        # Outside a terminal, the banner refers to this file and to `token join`. The user keeps
        # the string from before the other nodes joined.
        saved = machines[0].run(["cat", self.site.disk / "node" / "identity" / "client"], {})
        self._client = {"PEERDISCO": saved.strip()}
        printed = re.search(r"^peerdisco (--join .*)", self._run_cli("token", "join"), re.MULTILINE)
        if printed is None:
            raise NotMeasured("`peerdisco token join` printed no command")
        self._join_options = shlex.split(printed[1])
        for machine in machines[1:]:
            self.join(machine)
        self.pause(self.JOIN_AFTER_S)
        self.wait_until("a fault tolerant cluster", self._is_tolerant, STATUS_PAUSE_S)
        command = [*COMMAND, "run", PROGRAMS / "on_peerdisco.py", "--", self.site.folder]
        return self.supervisor.add(
            Service("program", self.site.outside, command, self._client, final_statuses=ANY_STATUS)
        )

    def join(self, machine: Machine) -> None:
        self._start_node(machine, self._join_options)

    def repair(self, lost: Sequence[Machine]) -> None:
        """Run `peerdisco recover` once on a survivor, if the majority is lost."""
        if 2 * len(lost) < MACHINES:
            return
        survivor = next(machine for machine in self._first_machines if machine not in lost)
        client = survivor.run(["cat", self.site.disk / "node" / "identity" / "client"], {})
        command = [*COMMAND, "recover", "--yes", *(machine.name for machine in lost)]
        variables = {"PEERDISCO": client.strip()}
        self.supervisor.add(
            Service("recover", survivor, command, variables, final_statuses=ANY_STATUS)
        )
        self.supervisor.steps.add((self.supervisor.faults, "recover"))

    def read_rows(self) -> list[str]:
        return self._run_cli("ddfs", "cat", "results").splitlines(keepends=True)

    def _start_node(self, machine: Machine, options: Sequence[str]) -> Service:
        command = [*COMMAND, *options, "--data", self.site.disk / "node", "--slots", SLOTS]
        return self.supervisor.add(Service("node", machine, command))

    def _run_cli(self, *arguments: str) -> str:
        return self.site.outside.run([*COMMAND, *arguments], self._client)

    def _is_tolerant(self) -> bool:
        status = json.loads(self._run_cli("status", "--json") or "{}")
        return status.get("alive") == MACHINES and status["verdict"]["can_lose"] >= 1


class QuicklyFormedPeerdisco(Peerdisco):
    """Shortens the set-up of the many random runs, in which no node joins after the first task."""

    JOIN_AFTER_S = 2.0

    def _start_node(self, machine: Machine, options: Sequence[str]) -> Service:
        setting = f"layout.join_after_s={self.JOIN_AFTER_S}"
        return super()._start_node(machine, [*options, "--set", setting])
