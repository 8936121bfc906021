"""Keeps services running, as systemd does on one machine and Kubernetes does across machines.

The supervisor is better than any real one: it never fails, never suspects a healthy machine, and
stops the old copy of a service even on a machine that it cannot reach.
"""

import subprocess
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from failures_parts.machines import Machine, Site, kill_group

TIMEOUT_S = 5
"""How long a machine may be silent, for the supervisor and for every peer. With its defaults,
peerdisco declares a machine dead no sooner than this."""


@dataclass(eq=False)
class Service:
    """A command that is started again whenever it ends.

    Attributes:
        moves: Whether the service moves to another machine when its own is silent.
        address: A floating address that moves with the service.
        twin: A service that can take over. While that is connected, this one does not move, since
            starting a copy would only take CPU time from the recovery.
        final_statuses: The exit statuses after which the command is not started again.
    """

    name: str
    machine: Machine
    command: Sequence[object]
    variables: Mapping[str, str] = field(default_factory=dict)
    moves: bool = False
    address: str = ""
    twin: Service | None = None
    final_statuses: Sequence[int] = ()
    process: subprocess.Popen[bytes] | None = None

    @property
    def has_ended(self) -> bool:
        return self.process is not None and self.process.poll() in self.final_statuses


class Supervisor:
    """The services of one run.

    Attributes:
        faults: The number of faults so far, which the caller updates.
        steps: The services that had to be moved or started again, once for each fault. Somebody
            would have to take these steps by hand. A machine's own daemons are not included.
    """

    def __init__(self, site: Site) -> None:
        self._site = site
        self._services: list[Service] = []
        self.faults = 0
        self.steps: set[tuple[int, str]] = set()

    def add(self, service: Service) -> Service:
        self._services.append(service)
        if service.address:
            service.machine.change_address("add", service.address)
        self._start(service)
        return service

    def read_log(self, service: Service) -> str:
        """Return everything that a service has printed on the machine where it now runs."""
        return self._locate_log(service).read_text(errors="replace")

    def check(self) -> None:
        """Restart the services that have exited, and move services off disconnected machines."""
        for service in self._services:
            if service.has_ended:
                continue
            cut_at = service.machine.cut_at
            if service.moves and cut_at is not None and time.monotonic() - cut_at >= TIMEOUT_S:
                self._move(service)
            assert service.process is not None
            if service.machine.is_on and service.process.poll() is not None:
                if service.has_ended:
                    continue
                if service.moves and self.faults:
                    self.steps.add((self.faults, service.name))
                self._start(service)

    def _move(self, service: Service) -> None:
        machines = self._site.machines
        usable = [
            machine
            for machine in machines
            if machine.cut_at is None and machine is not self._site.outside
        ]
        if not usable or (service.twin is not None and service.twin.machine in usable):
            return
        taken = [other.machine for other in self._services if other.moves]
        target = min(usable, key=taken.count)
        assert service.process is not None
        kill_group(service.process)
        if service.address:
            service.machine.change_address("del", service.address)
            target.change_address("add", service.address)
        service.machine = target

    def _start(self, service: Service) -> None:
        log = self._locate_log(service)
        service.process = service.machine.start(service.command, log, service.variables)

    def _locate_log(self, service: Service) -> Path:
        return self._site.folder / "logs" / f"{service.name}.{service.machine.name}"
