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

NODES = 5
SEEDS = 10
FAULT_PHASE_S = 30.0

SimulateJob = Callable[..., "Trial"]


def pytest_addoption(parser: pytest.Parser) -> None:
    """Add the `--peerdisco-seed` and `--peerdisco-seeds` command-line options to pytest."""
    group = parser.getgroup("peerdisco", "jobs under simulated faults")
    group.addoption("--peerdisco-seed", type=int, help="run this seed only")
    group.addoption("--peerdisco-seeds", type=int, help="how many seeds instead of the tests' own")


@pytest.fixture
def simulate_job(request: pytest.FixtureRequest) -> SimulateJob:
    """Provide a function that runs a job on simulated clusters with injected failures.

    The test fails if any result differs from the result of a run without failures. Otherwise the
    function returns a `Trial`, whose `facts()` method reports statistics such as the job's
    duration.

    The function accepts these arguments:
        job: A `Job` class or instance, the path of a Python file, or a mapping of job functions.
        input: Inputs to use instead of the job's own `input`.
        nodes: The number of nodes in each cluster. The default is 5.
        seeds: The number of runs, each with a different random seed. The default is 10.
        first_seed: The seed of the first run. The default is 1.
        duration_s: How long failures are injected in each run, in virtual seconds. The default is
            30.
        processes: The number of clusters to simulate in parallel. The default is 1.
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
            seeds=_choose_seeds(request.config, first_seed, seeds),
            replay=lambda seed: f"pytest '{request.node.nodeid}' --peerdisco-seed {seed}",
            duration_s=duration_s,
            processes=processes,
        )
        if not trial.exact:
            pytest.fail(trial.text(), pytrace=False)
        return trial

    return simulate


def _choose_seeds(config: Any, first: int, number: int) -> Iterable[int]:
    seed = config.getoption("--peerdisco-seed")
    if seed is not None:
        return [seed]
    return range(first, first + (config.getoption("--peerdisco-seeds") or number))
