"""Planted bugs in the probes that find a faulty node, and in what follows from a fault."""

import math
from collections.abc import Callable, Iterable, Sequence
from functools import partial

from msgspec.structs import replace

from peerdisco.node.coordination.scheduling import liveness
from peerdisco.node.joining.members import ClusterMembers, PermanentMembers
from peerdisco.node.joining.reachability import Reachability
from peerdisco.node.peers import Peers
from peerdisco.node.recovery import probes
from peerdisco.node.status import faults, safety
from peerdisco_dht.repair.core import RepairCore
from peerdisco_dht.repair.rules import Check, View
from peerdisco_election import peer_monitor
from peerdisco_sim.campaign.swarm import RARE_SCANS, with_lasting_fault
from peerdisco_sim.planted.bug import bug, put, replaces
from peerdisco_sim.run.schedule import Fault, Schedule, Value, WorkloadSpec


def _idle_with(kind: str, **params: Value) -> Callable[[int], Schedule]:
    """Return the schedules of an idle cluster, in which one node has this fault for a long time."""

    def build(seed: int) -> Schedule:
        fault = Fault(25.0, kind, "any", {"for_s": 45.0, **params})
        # Any write of a scan would stop a node with a read-only disk, without the help of a probe.
        return Schedule(seed=seed, nodes=3, duration_s=72.0, faults=(fault,), knobs={**RARE_SCANS})

    return build


@bug("V5 faulty node counts", schedule=_idle_with("disk_read_only"))
def read_only_disk_taken_for_full() -> None:
    """Plant a bug that excuses every failed write as a lack of space."""
    put(probes, "NO_SPACE", range(256))
    put(probes, "FULL_MARGINS", math.inf)


@bug("V5 faulty node counts", schedule=_idle_with("no_inodes"))
def no_inodes_taken_for_full() -> None:
    """Plant a bug that excuses a lack of space although bytes are free."""
    put(probes, "FULL_MARGINS", math.inf)


@bug("V5 faulty node counts", schedule=_idle_with("folder_read_only"))
def only_metadata_probed() -> None:
    """Plant a bug that never writes to the folder of the blobs."""
    put(probes, "FOLDERS", (probes.METADATA,))


@bug("V5 faulty node counts", schedule=_idle_with("udp_blocked", what="incoming"))
def udp_not_probed() -> None:
    """Plant a bug that takes every peer for reachable over UDP."""

    @replaces(Reachability, "reach")
    async def reach(*_: object, **__: object) -> bool:
        return True


@bug("V5 healthy node called faulty", schedule=_idle_with("disk_full"))
def full_disk_taken_for_broken() -> None:
    """Plant a bug that reports a full disk as faulty."""
    put(probes, "NO_SPACE", ())


@bug("V5 faulty node counts", schedule=_idle_with("tcp_blocked", what="incoming"))
def only_open_connections_probed() -> None:
    """Plant a bug that never tries a new connection, and so misses a stateful firewall."""

    @replaces(Peers, "check_port")
    async def check_port(self: Peers, peer: str, *, timeout: float) -> None:
        del self, peer, timeout


@bug("V5 healthy node called faulty", schedule=_idle_with("tcp_blocked", what="outgoing"))
def blocked_node_blames_its_peers() -> None:
    """Plant a bug that always blames the unreachable end of a link."""

    @replaces(faults, "_choose_culprit")
    def choose_culprit(links: Sequence[faults.Link]) -> str:
        return links[0][1]


def _blocked_voter(seed: int) -> Schedule:
    fault = Fault(3.0, "tcp_blocked", "coordinator", {"for_s": 50.0})
    work = (WorkloadSpec("wordcount"),)
    return Schedule(seed=seed, nodes=3, duration_s=56.0, faults=(fault,), workloads=work)


@bug("V5 majority denied", schedule=_blocked_voter)
def blocked_node_believed() -> None:
    """Plant a bug that believes a blocked node when that node finds no leader."""
    put(safety, "select_reliable", list)


def _choose_first_live(self: ClusterMembers | PermanentMembers, nodes: Iterable[str]) -> str:
    return next((node for node in nodes if node in self.alive()), "")


_blocked = partial(with_lasting_fault, nodes=3, kind="tcp_blocked", what="all")


@bug("V6 no progress", schedule=partial(_blocked, target="performer"))
def faulty_node_keeps_schedules() -> None:
    """Plant a bug that leaves the schedules with the first live node."""
    put(ClusterMembers, "choose_performer", _choose_first_live)


@bug("V6 no progress", schedule=partial(_blocked, target="any", nodes=9))
def faulty_node_keeps_handover() -> None:
    """Plant a bug that lets the first live replica move a partition."""
    put(PermanentMembers, "choose_performer", _choose_first_live)


@bug("V6 no progress", schedule=partial(_blocked, target="coordinator", nodes=9))
def blocked_leader_stays() -> None:
    """Plant a bug that lets datagrams keep a leader in office, although its TCP is blocked."""
    put(peer_monitor, "LINK_TIMEOUTS", 10_000)


@bug("V6 no progress", schedule=partial(_blocked, target="n2"))
def fault_causes_no_scan() -> None:
    """Plant a bug that hides faults from repair, so that only the writer knows of a shortage."""
    observe = RepairCore.observe

    @replaces(RepairCore, "observe")
    def observe_without_faults(self: RepairCore, view: View, now: float) -> bool:
        return observe(self, replace(view, faulty=()), now)


@bug("V6 no progress", schedule=partial(_blocked, target="n2", nodes=9))
def drain_waits_for_faulty_replica() -> None:
    """Plant a bug that uses no stand-in for a faulty replica."""
    put(Check, "_list_bypassed", lambda _: [])


@bug("V6 no progress", schedule=partial(_blocked, target="worker"))
def blocked_node_keeps_tasks() -> None:
    """Plant a bug that waits for ever for the tasks of a node that gossip calls alive."""
    put(liveness, "FAULTY_EXTRA_S", math.inf)


@bug(
    "V6 no progress",
    schedule=partial(with_lasting_fault, nodes=3, kind="disk_stalled", target="worker"),
)
def hung_node_keeps_tasks() -> None:
    """Plant a bug that waits for ever for the tasks of a node whose disk hangs."""
    put(probes, "HUNG_ROUNDS_MIN", math.inf)
