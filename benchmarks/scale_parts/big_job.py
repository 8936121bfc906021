"""Simulates a job of 50,000 tasks on 200 machines.

Each callback is charged the real CPU time that it uses.
"""

from peerdisco_sim.measure.big_job import Plan
from peerdisco_sim.measure.big_job import measure as run
from peerdisco_sim.measure.meter import Meter


def measure() -> dict[str, object]:
    """Simulate the job, which ideally takes 8 seconds, and return the figures.

    After 3 seconds, two machines that do not store the job's log are killed.
    """
    measured = run(Plan(), Meter())
    for callback in measured.slowest:
        print(f"{1000 * callback.cost_s:8.1f} ms  {callback.node:5} {callback.name}", flush=True)
    return {
        "sim_makespan_s": measured.makespan_s,
        "sim_terms": measured.terms,
        "sim_callback_ms_max": measured.callback_ms_max,
    }
