"""Probes which faults this machine can inject, by trying each once on a small scale.

Without root, or without a tool, there are still kills, pauses and restarts; the rest is skipped,
and listed in the report with the reason.
"""

import os
import tempfile
from collections.abc import Callable
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path

from peerdisco_sim.real.namespaces import PREFIX, Switch
from peerdisco_sim.real.power import PowerDisk
from peerdisco_sim.real.shell import ToolFailed

_PROBE_MIB = 16


@dataclass(frozen=True, slots=True)
class Abilities:
    """Describes which kinds of faults this machine can inject.

    Each field gives the reason why network faults or power cuts are unavailable, and is "" if they
    are available.
    """

    no_network: str
    no_power: str


def find_abilities(*, root: bool | None = None) -> Abilities:
    """Find out which faults this machine can inject.

    Nothing is tried unless `root` is true. By default, it is true if the process runs as root.
    """
    if root is None:
        root = os.geteuid() == 0
    if not root:
        return Abilities("needs root", "needs root")
    return Abilities(_why_not(_try_network), _why_not(_try_power))


def _why_not(attempt: Callable[[], None]) -> str:
    try:
        attempt()
    except OSError as error:
        return str(error)
    return ""


def _try_network() -> None:
    switch = Switch(f"{PREFIX}{os.getpid()}-probe")
    switch.open()
    with closing(switch):
        host = switch.add()
        host.block([host.address])
        host.lose(0.5)
        host.heal()


def _try_power() -> None:
    """Check that a power cut loses a file that was not synced."""
    with (
        tempfile.TemporaryDirectory(prefix=f"{PREFIX}-probe-") as directory,
        closing(PowerDisk(Path(directory), "probe", _PROBE_MIB)) as disk,
    ):
        disk.make()
        (disk.directory / "unsynced").write_bytes(b"gone")
        disk.cut()
        disk.unmount()
        disk.mount()
        if (disk.directory / "unsynced").exists():
            raise ToolFailed(
                "cannot simulate power cuts on this machine: the loop device keeps unsynced writes"
            )
