"""Planted bugs in the probes that find a node with a broken disk or blocked TCP."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from peerdisco.node.peers import Peers
from peerdisco.node.recovery import probes
from peerdisco.node.status import faults, safety
from peerdisco_sim.campaign.swarm import RARE_SCANS
from peerdisco_sim.planted.bug import bug, put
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


@bug("V5 healthy node called faulty", schedule=_idle_with("disk_full"))
def full_disk_taken_for_broken() -> None:
    """Plant a bug that reports a full disk as faulty."""
    put(probes, "NO_SPACE", ())


@bug("V5 faulty node counts", schedule=_idle_with("tcp_blocked", what="incoming"))
def only_open_connections_probed() -> None:
    """Plant a bug that never tries a new connection, and so misses a stateful firewall."""

    async def check_port(self: Peers, peer: str, *, timeout: float) -> None:
        del self, peer, timeout

    put(Peers, "check_port", check_port)


@bug("V5 healthy node called faulty", schedule=_idle_with("tcp_blocked", what="outgoing"))
def blocked_node_blames_its_peers() -> None:
    """Plant a bug that always blames the unreachable end of a link."""

    def choose_culprit(links: Sequence[faults.Link]) -> str:
        return links[0][1]

    put(faults, "_choose_culprit", choose_culprit)


def _blocked_voter(seed: int) -> Schedule:
    fault = Fault(3.0, "tcp_blocked", "follower", {"for_s": 50.0})
    work = (WorkloadSpec("wordcount"),)
    return Schedule(seed=seed, nodes=3, duration_s=56.0, faults=(fault,), workloads=work)


@bug("V5 majority denied", schedule=_blocked_voter)
def blocked_node_believed() -> None:
    """Plant a bug that believes a blocked node when that node finds no leader."""
    put(safety, "select_reliable", list)
