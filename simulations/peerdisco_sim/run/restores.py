"""The fault `disk_restore`, which starts a node from an old snapshot of its votes and registers.

The node must refuse to run. The operator then puts the current disk back, which must work again.
See rule N9.
"""

import sys
from typing import TYPE_CHECKING

from peerdisco_sim.world.machine import RESTORED_LOG
from peerdisco_sim.world.store import StoreFile

if TYPE_CHECKING:
    from peerdisco_sim.run.injector import Injector

UNDETECTED_S = 5.0
"""The restore waits this long after the first forgotten write, to avoid the documented window."""
REFUSAL_S = 4.0
"""How long the restored disk stays in the machine."""
RESTART_S = 0.1


def restore_later(injector: Injector, name: str, age_s: float) -> None:
    """Take a snapshot of a running node, and restore it after the node has written for `age_s`."""
    node = injector.cluster.node(name)
    log = node.devices["store log"]
    assert isinstance(log, StoreFile)
    snapshot = log.snapshot()

    def restart_if_idle() -> None:
        """Make the snapshot outdated, even if the node has had nothing to write."""
        if node.is_running and _list_votes(log) == _list_votes(snapshot):
            injector.take_down([name], injector.cluster.kill, RESTART_S)

    def restore() -> None:
        if injector.arena.node(name) is None:
            return
        injector.take_down([name], injector.cluster.cut_power, RESTART_S)
        node.devices[RESTORED_LOG] = snapshot
        injector.world.after(REFUSAL_S, put_back)

    def put_back() -> None:
        if injector.arena.node(name) is not None:
            injector.arena.fail("N9 restored disk accepted", "an outdated node is running", name)
        node.devices.pop(RESTORED_LOG, None)
        injector.arena.boot(name)

    injector.later(age_s, restart_if_idle)
    injector.later(age_s + UNDETECTED_S, restore)


def _list_votes(file: StoreFile) -> list[tuple[bytes, bytes]]:
    rows = file.scan(b"", b"\xff", sys.maxsize, reverse=False)
    return [row for row in rows if not row[0].startswith(b"recovery/")]
