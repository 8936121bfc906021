"""The fault phase itself: what a fault does follows from that fault alone."""

import pytest

from peerdisco_sim.network.network import LAN
from peerdisco_sim.run.arena import Arena
from peerdisco_sim.run.injector import Injector
from peerdisco_sim.run.schedule import Fault, Place, Schedule
from peerdisco_sim.world.world import World

pytestmark = pytest.mark.slow

NAMES = [f"n{number}" for number in range(1, 8)]
HALVES = [Fault(0.2 * number, "clock_jump", "half") for number in range(1, 9)]


def execute(faults):
    """What happened, with names, and who was cut off from all others, at each change."""
    cuts: list[list[str]] = []
    with World(1) as world:
        arena = Arena(world, Schedule(nodes=len(NAMES)))
        ips = {name: arena.add_node(name).ip for name in NAMES}
        injector = Injector(arena, LAN)
        injector.begin(faults)
        while world.now < 3.5:
            world.run_for(0.05)
            cut = [
                name
                for name, ip in ips.items()
                if all(world.network.is_cut(ip, other) for other in ips.values() if other != ip)
            ]
            if [cut] != cuts[-1:]:
                cuts.append(cut)
        assert not world.failures
        fired = [event for event in arena.recorder.events if event.kind == "fault"]
    return [Fault(one.at, str(one.data["kind"]), str(one.data["nodes"])) for one in fired], cuts


def test_nodes_have_the_zones_and_resources_of_the_schedule():
    places = (Place("a"), Place("b", capacity=4), Place(stores=False))
    with World(1) as world:
        arena = Arena(world, Schedule(nodes=3, places=places))
        for name in ("n1", "n2", "n3"):
            arena.add_node(name)
        world.run_for(10.0)
        node = arena.node("n3")
        assert node is not None
        layout = node.storage.layout
    assert [("a", 1), ("b", 4)] == sorted((each.zone, each.capacity) for each in layout.nodes)


def test_removing_a_fault_does_not_change_other_victims():
    every, _ = execute(HALVES)
    assert len(HALVES) == len(every)
    for index in (0, 3):
        fewer, _ = execute(HALVES[:index] + HALVES[index + 1 :])
        assert every[:index] + every[index + 1 :] == fewer


def test_simultaneous_faults_choose_victims_independently():
    fired, _ = execute([fault for fault in HALVES for _ in range(2)])
    assert any(one != other for one, other in zip(fired[::2], fired[1::2], strict=True))


def test_later_steps_of_a_fault_are_independent_of_other_faults():
    """A swizzle chooses which node to reconnect after other faults have chosen their victims."""
    swizzle = Fault(0.1, "swizzle", ",".join(NAMES), {"for_s": 3.0})
    _, alone = execute([swizzle])
    _, among_others = execute([swizzle, *(Fault(2.0 + f.at / 2, f.kind, f.target) for f in HALVES)])
    assert len(alone) > len(NAMES)
    assert alone == among_others
