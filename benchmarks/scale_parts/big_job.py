"""A job of 50,000 tasks on 200 simulated machines, whose callbacks take the time that they cost."""

from __future__ import annotations

from peerdisco_sim.measure.big_job import Plan
from peerdisco_sim.measure.big_job import measure as run
from peerdisco_sim.measure.meter import Meter


def measure() -> dict[str, object]:
    """Two machines without the job's log are killed at second 3. The ideal is 8 seconds."""
    measured = run(Plan(), Meter())
    for one in measured.slowest:
        print(f"{1000 * one.cost_s:8.1f} ms  {one.node:5} {one.name}", flush=True)
    return {
        "sim_makespan_s": measured.makespan_s,
        "sim_terms": measured.terms,
        "sim_callback_ms_max": measured.callback_ms_max,
    }
