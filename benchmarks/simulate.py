"""Measures the simulator's speed and determinism, and how soon it finds planted bugs.

    make bench NAME=simulate                       everything, about half an hour on two cores
    make bench NAME=simulate ARGS="--quick"        a few seeds, and two of the planted bugs

Speeds are given per CPU second of one core, because wall times are noisy. Other programs can still
halve a speed, through the processor's shared caches. The figures therefore include the machine's
load, and the time of a fixed Python workload before and after (`reference_s`). Each measurement
prints a line, and the last line of output is a JSON object.
"""

import argparse
import itertools
import json
import os
import time

from common_parts.reference import reference_s

from peerdisco.host.hardware.allowance import allowed_cores
from peerdisco_sim.campaign.campaign import Campaign, run_campaign, swarm_runs
from peerdisco_sim.campaign.runner import Run, run_all
from peerdisco_sim.campaign.swarm import draw_faults
from peerdisco_sim.planted import BUGS
from peerdisco_sim.planted.search import SEEDS_MAX, search
from peerdisco_sim.run.arena import Arena
from peerdisco_sim.run.schedule import Schedule, WorkloadSpec
from peerdisco_sim.scenarios import swim
from peerdisco_sim.streams import stream
from peerdisco_sim.world.world import World

NODES = 5
DURATION_S = 60.0
FAULTS_PER_S = 1.0
SPEED_SEEDS = 10
SWIM_NODES = 1000
SWIM_S = 30.0
CAMPAIGN_SEEDS = 200


def measure_speed(seeds: int) -> dict[str, object]:
    """Measure simulated seconds per CPU second, running one simulation at a time.

    Each has five nodes, a job workload, all checkers and about one fault per second.
    """
    results = list(run_all(map(_plan_speed_run, range(1, seeds + 1)), processes=1))
    for result in results:
        print("speed,", result.text(), flush=True)
    virtual_s = sum(run.virtual_s for run in results)
    return {
        "cluster_s_per_cpu_s": round(virtual_s / sum(run.cpu_s for run in results), 1),
        "speed_faults_per_s": round(
            sum(sum(run.faults.values()) for run in results) / virtual_s, 2
        ),
    }


def _plan_speed_run(seed: int) -> Run:
    schedule = Schedule(
        seed=seed,
        nodes=NODES,
        duration_s=DURATION_S,
        workloads=(WorkloadSpec("wordcount"),),
        faults=draw_faults(stream(seed, "benchmark"), DURATION_S, rate=FAULTS_PER_S),
    )
    return Run(schedule, label=f"seed {seed}", replay="")


def measure_swim(seconds: float) -> dict[str, object]:
    """Measure how fast the simulator runs gossip among 1,000 settled nodes, with 1 % loss."""
    with World(1) as world:
        swim.boot(Arena(world, Schedule(nodes=SWIM_NODES)))
        datagrams = world.network.datagrams_sent
        began = time.process_time()
        world.run_for(seconds)
        cpu_s = time.process_time() - began
        datagrams = world.network.datagrams_sent - datagrams
        assert not world.failures, world.failures[0].line()
    print(
        f"swim: {seconds:.0f} s of {SWIM_NODES} nodes in {cpu_s:.1f} CPU s, "
        f"{cpu_s / datagrams * 1e6:.0f} microseconds for each of {datagrams} datagrams",
        flush=True,
    )
    return {f"swim_{SWIM_NODES}_x_realtime": round(seconds / cpu_s, 2)}


def measure_campaign(seeds: int) -> dict[str, object]:
    """Run the simulator with many random seeds, and measure the whole campaign.

    Some seeds are run twice, to check that the simulation is deterministic.
    """
    campaign: Campaign = run_campaign(
        swarm_runs(1, seeds),
        processes=allowed_cores(),
        repeat_share=0.02,
        is_drawn=True,
        show=lambda result: print(result.text(), flush=True),
    )
    results = campaign.results
    for problem in campaign.problems:
        print(problem, flush=True)
    cpu_s = sum(run.cpu_s for run in results)
    return {
        "seeds": len(results),
        "cluster_hours": round(sum(run.virtual_s for run in results) / 3600, 3),
        "faults": sum(sum(run.faults.values()) for run in results),
        "operations": sum(run.operations for run in results),
        "violations": sum(len(run.violations) for run in results),
        "undecided": sum(run.undecided for run in results),
        "campaign_cpu_s": round(cpu_s, 1),
        "campaign_wall_s": round(campaign.wall_s, 1),
        "repeated": campaign.repeated,
        "digests_equal": not [line for line in campaign.problems if "digest" in line],
    }


def measure_planted(bugs: int) -> dict[str, object]:
    """Measure how quickly the simulator finds deliberately planted bugs.

    The result includes the number of bugs found, and the most seeds that any of them required.
    """
    searches = []
    for bug in itertools.islice(BUGS.values(), bugs):
        searches.append(search(bug, processes=allowed_cores(), seeds_max=SEEDS_MAX))
        print(searches[-1].text(), flush=True)
    return {
        "planted": len(searches),
        "planted_found": sum(bool(outcome.rule) for outcome in searches),
        "max_seeds_to_find": max(
            (outcome.seeds for outcome in searches if outcome.rule), default=0
        ),
    }


def main() -> None:
    """Measure and print the results."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument(
        "--seeds", type=int, default=CAMPAIGN_SEEDS, help="number of seeds in the campaign"
    )
    parser.add_argument("--quick", action="store_true", help="run a short version of each part")
    options = parser.parse_args()
    quick = options.quick
    load = round(os.getloadavg()[0], 2)
    before = reference_s()
    figures: dict[str, object] = {"load_before": load}
    figures |= measure_speed(3 if quick else SPEED_SEEDS)
    figures |= measure_swim(10.0 if quick else SWIM_S)
    figures |= measure_campaign(8 if quick else options.seeds)
    figures |= measure_planted(2 if quick else len(BUGS))
    figures["reference_s"] = [before, reference_s()]
    print(json.dumps(figures))


if __name__ == "__main__":
    main()
