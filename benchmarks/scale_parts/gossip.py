"""Measures gossip's failure detection, false deaths, mass joins and traffic in a busy cluster.

The protocol cores of all nodes run in one process, in virtual time, over the simulated network of
`tests/gossip/world.py`. So the figures depend on the code alone, not on the machine.

False deaths are measured as in the Lifeguard paper (arXiv 1707.00788, interval experiment): some of
128 members are blocked again and again, all at the same time. What they send and receive then
waits, while their timers keep running. A death is false if its subject was never blocked, whichever
node declares it. `SWIM` is the same protocol without Lifeguard's timeouts and local health.
"""

import itertools
import statistics
import sys
from dataclasses import replace
from pathlib import Path

ROOT = Path(__file__).parent.parent.parent
sys.path[:0] = [str(ROOT), str(ROOT / "common"), str(ROOT / "gossip")]

from peerdisco.node.status.facts import LOAD_KEY, NodeLoad  # noqa: E402
from peerdisco.node.status.load import INTERVAL_S, gossiped_part  # noqa: E402
from peerdisco_common.codec import encode  # noqa: E402 - needs the path above
from peerdisco_gossip.config import GossipConfig  # noqa: E402
from peerdisco_gossip.limits import HEADER_BYTES, TAG_BYTES  # noqa: E402
from peerdisco_gossip.members import MemberState  # noqa: E402
from tests.gossip.world import World  # noqa: E402

LAN = GossipConfig()
LOCAL = GossipConfig.local()
SWIM = replace(LAN, suspicion_mult=5.0, suspicion_max_mult=1.0, confirmations=0, awareness_max=1)

MEMBERS = 128
BLOCKED_FOR_S = 120.0
GRID = ((4, 32.768, 0.064), (8, 16.384, 1.024), (16, 8.192, 0.064), (32, 32.768, 4.096))
"""The experiments: how many members are blocked, and their alternating blocked and free seconds."""

SEEDS = 25
SIZES = (2, 3, 5, 10)
BUSY_NODES = 500
BUSY_S = 20.0


def measure() -> dict[str, object]:
    """Run all gossip experiments, and return their figures."""
    return (
        measure_detection()
        | measure_false_deaths()
        | {
            "gossip_join_1000_s": time_mass_join(1000),
            "gossip_busy_bytes_s": measure_busy_traffic(),
        }
    )


def make_names(count: int) -> list[str]:
    """Return `count` distinct node names of three letters each."""
    names = itertools.product("abcdefghijklmnop", repeat=3)
    return ["".join(name) for name in itertools.islice(names, count)]


def measure_detection() -> dict[str, object]:
    """Measure how soon all nodes learn that a node was killed.

    This is measured with and without an outside hint that the node has failed.

    This uses the settings for a cluster on one machine. It also counts false deaths after a pause.
    """
    plain = []
    hinted = []
    paused_deaths = 0
    for seed, size in itertools.product(range(SEEDS), SIZES):
        plain.append(time_detection(seed, size, hint=False))
        hinted.append(time_detection(seed, size, hint=True))
        paused_deaths += count_deaths_after_pause(seed, size)
    return {
        "gossip_killed_s": [round(statistics.median(plain), 2), round(max(plain), 2)],
        "gossip_killed_with_hint_s": [round(statistics.median(hinted), 2), round(max(hinted), 2)],
        "gossip_paused_dead": paused_deaths,
    }


def _start_local_cluster(seed: int, size: int) -> tuple[World, list[str]]:
    world = World(LOCAL, seed)
    names = make_names(size)
    world.cluster(names)
    world.run(3.0)
    return world, names


def time_detection(seed: int, size: int, *, hint: bool) -> float:
    """Kill a node, and return the seconds until all other nodes consider it dead."""
    world, names = _start_local_cluster(seed, size)
    world.crash(names[-1])
    if hint:
        world.suspect(names[0], names[-1])
    took: float = world.run_until(
        lambda: world.all_believe(names[-1], MemberState.DEAD), limit=30.0
    )
    return took


def count_deaths_after_pause(seed: int, size: int) -> int:
    """Pause a node for one second, and return how many times it is declared dead."""
    world, names = _start_local_cluster(seed, size)
    world.stall(names[-1], 1.0)
    world.run(6.0)
    return len(world.seen(MemberState.DEAD))


def measure_false_deaths() -> dict[str, object]:
    """Compare how often live nodes are declared dead, in peerdisco and in plain SWIM."""
    ours = sum(count_false_deaths(LAN, *cell) for cell in GRID)
    plain = sum(count_false_deaths(SWIM, *cell) for cell in GRID)
    return {
        "gossip_false_pct_of_swim": round(100 * ours / plain, 1),
        "gossip_false_deaths": [ours, plain],
    }


def count_false_deaths(config: GossipConfig, count: int, blocked_s: float, free_s: float) -> int:
    """Stall `count` members repeatedly, and count how often healthy members are declared dead."""
    world = World(config)
    world.introduce(make_names(MEMBERS))
    world.run(5.0)
    victims = dict.fromkeys(world.rng.sample(list(world.nodes), count))
    until = world.now + BLOCKED_FOR_S
    while world.now < until:
        for name in victims:
            world.hold(name, blocked_s)
        world.run(blocked_s + free_s)
    return sum(event.about not in victims for event in world.seen(MemberState.DEAD))


def time_mass_join(count: int) -> float:
    """Start `count` nodes at once, and return the seconds until they all know each other."""
    world = World(LAN)
    world.cluster(make_names(count))
    while any(len(node.core.members) < count for node in world.nodes.values()):
        world.run(0.25)
    return world.now


def measure_busy_traffic() -> float:
    """Return the bytes per second that a node gossips while tasks constantly start and end."""
    world = World(LAN)
    names = make_names(BUSY_NODES)
    world.introduce(names)
    reported: dict[str, NodeLoad] = {}

    def report(name: str) -> None:
        """Check a node's load periodically, and publish it through gossip if it has changed.

        As in `Loads.run`, only changes to the gossiped part of the load count.
        """
        load = NodeLoad(slots_busy=world.rng.randrange(32), free_bytes=1 << 40, since=1)
        if reported.get(name) != gossiped_part(load):
            world.set_metadata(name, LOAD_KEY, encode(load))
            reported[name] = gossiped_part(load)
        world.at(INTERVAL_S, lambda: report(name))

    for name in names:
        world.at(world.rng.random() * INTERVAL_S, lambda name=name: report(name))  # type: ignore[misc]  # mypy infers no lambda with defaults
    settle_s = 60.0
    world.run(settle_s)
    packets = world.packets
    size = world.packet_bytes + world.exchanged_bytes
    world.run(BUSY_S)
    size = world.packet_bytes + world.exchanged_bytes - size
    size += (world.packets - packets) * (HEADER_BYTES + TAG_BYTES + 1)
    return round(size / BUSY_S / BUSY_NODES)
