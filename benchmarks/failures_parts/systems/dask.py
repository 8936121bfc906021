"""Sets up Dask for the failure benchmark.

Dask's scheduler keeps no state on disk, so a supervisor replaces it with a new, empty scheduler.
"""

from collections.abc import Sequence

from common_parts import peers
from failures_parts.machines import PROGRAMS, Machine
from failures_parts.programs.program import SLOTS
from failures_parts.supervisor import TIMEOUT_S, Service
from failures_parts.system import FLOATING, System

SCHEDULER = f"tcp://{FLOATING[0]}:8786"
SETTINGS = {
    "DASK_DISTRIBUTED__SCHEDULER__WORKER_TTL": f"{TIMEOUT_S}s",
    "DASK_DISTRIBUTED__SCHEDULER__ALLOWED_FAILURES": "1000",
    "DASK_DISTRIBUTED__COMM__TIMEOUTS__CONNECT": f"{TIMEOUT_S}s",
    "DASK_DISTRIBUTED__COMM__TIMEOUTS__TCP": "11s",  # Dask accepts nothing shorter.
}


class Dask(System):
    """A Dask cluster with the scheduler on the first machine, and the program on the second."""

    SERVICES = ("a supervisor", "shared storage")

    def start(self, machines: Sequence[Machine]) -> Service:
        python = peers.python("dask")
        command = [python, "-m", "distributed.cli.dask_scheduler", "--host", SCHEDULER]
        command += ["--no-dashboard"]
        scheduler = Service(
            "scheduler", machines[0], command, SETTINGS, moves=True, address=FLOATING[0]
        )
        self.wait_for_line(self.supervisor.add(scheduler), "Scheduler at")
        for machine in machines:
            self.join(machine)
        program = [python, PROGRAMS / "on_dask.py", self.site.folder, SCHEDULER]
        return self.submit(machines[1], program, **SETTINGS)

    def join(self, machine: Machine) -> None:
        # The scheduler would first ask a silent worker's nanny for a restart, which takes longer.
        command = [peers.python("dask"), "-m", "distributed.cli.dask_worker", SCHEDULER]
        command += ["--host", machine.address, "--nthreads", SLOTS, "--no-nanny", "--no-dashboard"]
        self.supervisor.add(Service("worker", machine, command, SETTINGS))
