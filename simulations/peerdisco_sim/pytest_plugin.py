"""A pytest fixture that runs your job under faults: `simulate_job`.

    def test_counts_survive_anything(simulate_job):
        trial = simulate_job(WordCount, input=["tests/words.txt"], nodes=5, seeds=20)
        assert trial.facts()["job_s"] < 30

The job is a `Job` class or object, a file, or a mapping of its functions. It runs once in this
process and then, for every seed, on a simulated cluster whose nodes are killed, partitioned and
powered off; any result that differs fails the test and names the seed. `--peerdisco-seed 17`
repeats one seed, `--peerdisco-seeds 500` overrides the number of seeds of each test.

Registered as an entry point of pytest; nothing is imported before the fixture is used.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Any

import pytest

if TYPE_CHECKING:
    from peerdisco.client.jobs.inputs import Input
    from peerdisco_sim.userjob.load import Source
    from peerdisco_sim.userjob.trial import Trial

NODES, SEEDS = 5, 10
FAULT_PHASE_S = 30.0

SimulateJob = Callable[..., "Trial"]


def pytest_addoption(parser: pytest.Parser) -> None:
    """Add the options that repeat one seed and that set the number of seeds."""
    group = parser.getgroup("peerdisco", "jobs under simulated faults")
    group.addoption("--peerdisco-seed", type=int, help="run this seed only")
    group.addoption("--peerdisco-seeds", type=int, help="how many seeds instead of the tests' own")


@pytest.fixture
def simulate_job(request: pytest.FixtureRequest) -> SimulateJob:
    """Runs a job under faults; the test fails when a result is ever wrong.

    The function takes:

    - `job`: a Job class or object, a path, or a mapping of functions;
    - `input`: what it reads instead of its own `input`;
    - `nodes`, `seeds`, `first_seed`: the size of the cluster, and the seeds of its faults;
    - `duration_s`: how long each fault phase lasts, in virtual seconds;
    - `processes`: the number of clusters that run concurrently, 1 by default;

    and returns the Trial, whose `facts()` report what the failures cost.
    """

    def simulate(
        job: Source,
        *,
        input: Iterable[Input] | None = None,  # noqa: A002 - the name that jobs use
        nodes: int = NODES,
        seeds: int = SEEDS,
        first_seed: int = 1,
        duration_s: float = FAULT_PHASE_S,
        processes: int = 1,
    ) -> Trial:
        from peerdisco_sim.userjob.load import load_program
        from peerdisco_sim.userjob.trial import try_job

        trial = try_job(
            load_program(job, input, nodes=nodes),
            nodes=nodes,
            seeds=_chosen(request.config, first_seed, seeds),
            replay=lambda seed: f"pytest '{request.node.nodeid}' --peerdisco-seed {seed}",
            duration_s=duration_s,
            processes=processes,
        )
        if not trial.exact:
            pytest.fail(trial.text(), pytrace=False)
        return trial

    return simulate


def _chosen(config: Any, first: int, number: int) -> Iterable[int]:
    one = config.getoption("--peerdisco-seed")
    if one is not None:
        return [one]
    return range(first, first + (config.getoption("--peerdisco-seeds") or number))
