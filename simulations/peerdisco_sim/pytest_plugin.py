"""The pytest fixtures for your code: `empty_tags`, `simulate_job` and `simulate_program`.

`empty_tags` gives a test a node without tags. The other two run the code under faults:

    def test_counts_survive_anything(simulate_job):
        trial = simulate_job(WordCount, input=["tests/words.txt"], nodes=5, seeds=20)
        assert trial.facts()["job_s"] < 30

The job is a `Job` class or object, a file, or a mapping of its functions. It runs once in this
process and then, for every seed, on a simulated cluster whose nodes are killed, partitioned and
powered off; any result that differs fails the test and names the seed. `--peerdisco-seed 17`
repeats one seed, `--peerdisco-seeds 500` overrides the number of seeds of each test.

Registered as an entry point of pytest; nothing is imported before a fixture is used.
"""

import dataclasses
import shlex
import shutil
import sys
from collections.abc import Callable, Iterable, Sequence
from itertools import filterfalse
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest

if TYPE_CHECKING:
    from peerdisco.client.cluster import Cluster
    from peerdisco.client.jobs.inputs import Input
    from peerdisco_sim.userjob.load import Source
    from peerdisco_sim.userjob.trial import Trial
    from peerdisco_sim.userprogram.report import Report

NODES = 5
SEEDS = 10
FAULT_PHASE_S = 30.0

type SimulateJob = Callable[..., "Trial"]


def pytest_addoption(parser: pytest.Parser) -> None:
    """Add the command-line options that select seeds and faults to pytest."""
    group = parser.getgroup("peerdisco", "jobs under simulated faults")
    group.addoption("--peerdisco-seed", type=int, help="run this seed only")
    group.addoption("--peerdisco-seeds", type=int, help="how many seeds instead of the tests' own")
    group.addoption("--peerdisco-fault", metavar="KIND:STEP", help="a program's only fault")


@pytest.fixture(scope="session")
def _peerdisco_test_node(tmp_path_factory: pytest.TempPathFactory) -> tuple[Cluster, Path]:
    """Start one embedded node for all tests. Its memoized results go to the returned folder."""
    from peerdisco.client.resolve import EMBEDDED, start_embedded

    state = tmp_path_factory.mktemp("peerdisco-state")
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("XDG_STATE_HOME", str(state))
        return start_embedded(EMBEDDED), state


@pytest.fixture
def empty_tags(
    _peerdisco_test_node: "tuple[Cluster, Path]",  # noqa: UP037
    monkeypatch: pytest.MonkeyPatch,
) -> "Cluster":  # noqa: UP037
    """Make the default cluster a temporary node that has no tags and no memoized results.

    Child processes of the test use the same node. Your own cluster and tags are never touched.
    """
    from peerdisco import DDFS
    from peerdisco.client import resolve
    from peerdisco_common.addresses import format_address
    from peerdisco_common.urls import is_internal_tag

    cluster, state = _peerdisco_test_node
    monkeypatch.setitem(resolve.started_nodes, True, cluster)
    monkeypatch.setenv(resolve.VARIABLE, format_address(cluster.session.addresses[0]))
    monkeypatch.setenv("XDG_STATE_HOME", str(state))
    ddfs = DDFS(cluster)
    for tag in filterfalse(is_internal_tag, [*ddfs.list(), *ddfs.list(deleted=True)]):
        ddfs.delete(tag, now=True)
    shutil.rmtree(state)
    state.mkdir()
    return cluster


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


@pytest.fixture
def simulate_program(request: pytest.FixtureRequest) -> "Callable[..., Report]":  # noqa: UP037
    """Provide a function that tests a whole program, like `peerdisco simulate program --yes`.

    The test fails if a fault changes the result, or if the simulation is inconclusive. Otherwise
    the function returns the report.

    The function takes the program's path and a list of its arguments. Its keyword arguments are
    `setup`, `check`, `nights`, `hold`, `ignore_columns`, `ignore_tables`, `allow_writes`, `seed`,
    `max_faults`, `fault` and `time_limit`, and the options of `run_program`.
    """

    def replay(fault: str) -> str:
        return shlex.join(["pytest", request.node.nodeid, "--peerdisco-fault", fault])

    def simulate(program: str | Path, arguments: Sequence[str] = (), **options: Any) -> Report:
        from peerdisco_sim.userprogram.experiment import try_program
        from peerdisco_sim.userprogram.settings import Settings

        for name in ("seed", "fault"):
            if (value := request.config.getoption(f"--peerdisco-{name}")) is not None:
                options[name] = value
        names = [field.name for field in dataclasses.fields(Settings) if field.name in options]
        own = {name: options.pop(name) for name in names}
        settings = Settings(program=program, arguments=arguments, run_options=options, **own)
        report = try_program(settings, replay, sys.stderr.write)
        if not report.passed:
            pytest.fail(report.text(), pytrace=False)
        return report

    return simulate


def _choose_seeds(config: Any, first: int, number: int) -> Iterable[int]:
    seed = config.getoption("--peerdisco-seed")
    if seed is not None:
        return [seed]
    return range(first, first + (config.getoption("--peerdisco-seeds") or number))
