"""The base class that each system in `systems/` implements for the failure benchmark."""

import threading
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from typing import ClassVar

from failures_parts.machines import Machine, Site
from failures_parts.supervisor import Service, Supervisor

from peerdisco_sim.real.namespaces import SUBNET

FLOATING = (f"{SUBNET}.201", f"{SUBNET}.202")
"""Addresses for heads and masters, like those of Kubernetes services."""
START_S_MAX = 240.0
POLL_S = 0.05

interrupted = threading.Event()
"""Set this to end all runs early."""


class NotMeasured(Exception):
    """A benchmark run was interrupted, or failed before its first task.

    Such a run does not show how the system handles faults.
    """


class System(ABC):
    """Starts and controls one system's cluster for a single run of the failure benchmark."""

    SERVICES: ClassVar[tuple[str, ...]] = ()
    """The other services that this set-up needs."""

    def __init__(self, site: Site) -> None:
        self.site = site
        self.supervisor = Supervisor(site)

    @staticmethod
    def find_missing() -> str:
        """Return the name of a required Debian package that is not installed, or ""."""
        return ""

    @abstractmethod
    def start(self, machines: Sequence[Machine]) -> Service:
        """Start the cluster and the benchmark program.

        Returns the service whose log contains the program's output.
        """

    @abstractmethod
    def join(self, machine: Machine) -> None:
        """Add a new machine to the cluster, without waiting for it."""

    def repair(self, lost: Sequence[Machine]) -> None:  # noqa: B027 - the supervisor usually suffices
        """Do what an operator must do after these machines were lost for good."""

    def read_rows(self) -> list[str]:
        """Return all rows that were appended."""
        files = (self.site.folder / "store").glob("*.csv")
        return [row for file in files for row in file.read_text().splitlines(keepends=True)]

    def submit(self, machine: Machine, command: Sequence[object], **variables: str) -> Service:
        """Start the program on a competing system, and resubmit it until it succeeds."""
        program = Service("program", machine, command, variables, moves=True, final_statuses=[0])
        return self.supervisor.add(program)

    def pause(self, seconds: float = POLL_S) -> None:
        """Sleep, and then let the supervisor restart services.

        Raises NotMeasured if interrupted.
        """
        if interrupted.wait(seconds):
            raise NotMeasured("interrupted")
        self.supervisor.check()

    def wait_until(
        self, what: str, condition: Callable[[], object], pause_s: float = POLL_S
    ) -> None:
        """Wait until `condition` holds during startup. Raises NotMeasured after a timeout."""
        deadline = time.monotonic() + START_S_MAX
        while not condition():
            if time.monotonic() > deadline:
                raise NotMeasured(f"waited {START_S_MAX:.0f} s for {what}")
            self.pause(pause_s)

    def wait_for_line(self, service: Service, text: str) -> None:
        self.wait_until(
            f"{service.name} to print {text!r}", lambda: text in self.supervisor.read_log(service)
        )
