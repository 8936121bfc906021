"""Measures how soon a job starts whose input tag lists a million blobs, on simulated machines."""

from peerdisco_sim.measure.long_tag import measure as run
from peerdisco_sim.measure.meter import Meter

INPUTS = 1_000_000


def measure() -> dict[str, object]:
    """Simulate the start of the job on three machines.

    Each callback is charged the real CPU time that it uses.
    """
    begun = run(INPUTS, Meter())
    for callback in begun.slowest:
        print(f"{1000 * callback.cost_s:8.1f} ms  {callback.node:5} {callback.name}", flush=True)
    return {
        "inputs_million_start_s": begun.start_s,
        "inputs_million_listed_s": begun.listed_s,
        "inputs_million_terms": begun.terms,
    }
