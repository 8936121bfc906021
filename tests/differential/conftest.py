"""The node of the differential tests, and the report of a long run."""

from contextlib import ExitStack
from functools import cache
from importlib.util import find_spec

import pytest

from tests.differential import examples
from tests.differential.entrances import site_of
from tests.statements import without_statements


@pytest.fixture(scope="module", autouse=True)
def _without_shortcuts():
    """Queries pass through all their stages, unless a test passes `single_task=True`."""
    with pytest.MonkeyPatch.context() as patch, ExitStack() as ending:
        if find_spec("duckdb"):
            patch.setattr("peerdisco.dataset.execution.planning.SINGLE_TASK_DEFAULT", False)
            ending.enter_context(without_statements())
        yield


@pytest.fixture(autouse=True)
def _in_memory(inline_jobs_in_memory):
    """Most tests here run hundreds of inline jobs."""


@pytest.fixture
def one_engine(monkeypatch):
    """Let a test's inline jobs share one DuckDB engine, as the tasks of one job do.

    Opening an engine takes longer than most queries on a few rows. The jobs must not spill, since
    an engine that has spilled cannot change its folder.
    """
    from peerdisco.dataset.execution import session

    monkeypatch.setattr(session, "Engine", cache(session.Engine))


@pytest.fixture(scope="module")
def site(whole_node, tmp_path_factory):
    with site_of(whole_node, tmp_path_factory.mktemp("differential")) as made:
        yield made


@pytest.fixture(scope="module")
def database():
    with pytest.importorskip("duckdb").connect(config={"threads": 1}) as connection:
        yield connection.execute("SET TimeZone = 'UTC'")


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(items):
    for item in items:
        if examples.MINUTES and hasattr(getattr(item, "function", None), "is_differential"):
            examples.selected.append(item)
            item.add_marker(pytest.mark.timeout(0))


def pytest_terminal_summary(terminalreporter):
    if examples.MINUTES:
        for name, number in examples.examples_run.items():
            terminalreporter.write_line(f"{number:7} {name}")
        total = examples.examples_run.total()
        terminalreporter.write_line(f"{total:7} examples with FUZZ_SEED={examples.SEED}")
