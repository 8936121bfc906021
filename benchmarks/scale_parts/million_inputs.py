"""How soon a job begins whose tag lists a million blobs, on three simulated machines."""

from __future__ import annotations

from peerdisco_sim.measure.long_tag import measure as run
from peerdisco_sim.measure.meter import Meter

INPUTS = 1_000_000


def measure() -> dict[str, object]:
    """Event loops take the time that they cost."""
    begun = run(INPUTS, Meter())
    for one in begun.slowest:
        print(f"{1000 * one.cost_s:8.1f} ms  {one.node:5} {one.name}", flush=True)
    return {
        "inputs_million_start_s": begun.start_s,
        "inputs_million_listed_s": begun.listed_s,
        "inputs_million_terms": begun.terms,
    }
