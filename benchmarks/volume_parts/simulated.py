"""Simulates a 10 TB shuffle on 200 machines.

Each callback is charged the real CPU time that it uses.
"""

from volume_parts.run import Figures, Run, format_figures

from peerdisco_sim.measure.big_job import Plan
from peerdisco_sim.measure.big_job import measure as simulate
from peerdisco_sim.measure.meter import Meter

NODES = 200
MAPS = 80_000
PARTITIONS = 20_000
NODES_MIN = 6
"""The fewest nodes that leave one to kill, apart from the job's voters and its client."""
TASK_S = 2.0
"""The duration of a task. Tasks are shorter than real ones, which is harder for the coordinator."""
KILLED_AT_S = 3.0
"""When a machine is killed, which is during the second of the four waves of reduce tasks."""


def measure(run: Run) -> Figures:
    """Return the coordinator's memory, the longest callback, and the number of Raft terms."""
    plan = Plan(
        nodes=max(NODES_MIN, run.scaled(NODES)),
        tasks=run.scaled(MAPS),
        partitions=max(2, run.scaled(PARTITIONS)),
        task_s=TASK_S,
        killed=1,
        killed_at=KILLED_AT_S,
    )
    measured = simulate(plan, Meter())
    figures = {
        "coordinator_mb": measured.coordinator_mb,
        "callback_ms_max": measured.callback_ms_max,
        "terms": measured.terms,
    }
    others = {
        "seconds": measured.makespan_s,
        "ideal_s": plan.ideal_s,
        "busiest_cpu_s": measured.busiest_s,
    }
    run.works["simulated"] = {"peerdisco": figures | others}
    print(f"{'simulated':12}{'peerdisco':10}{format_figures(figures | others)}", flush=True)
    for callback in measured.slowest[:3]:
        print(
            f"{1000 * callback.cost_s:20.1f} ms at {callback.at:.1f} s: {callback.name}", flush=True
        )
    return {f"sim_10tb_{key}": value for key, value in figures.items()}
