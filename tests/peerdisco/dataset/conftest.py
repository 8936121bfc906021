"""What the tests of datasets observe of their tasks."""

import pytest

from tests.statements import without_statements


@pytest.fixture(autouse=True)
def _without_shortcuts(distributed_queries):
    """The tests of the single-task shortcut pass `single_task=True`.

    That task runs the stages. Queries as one statement are tested in `tests/differential/`.
    """
    with without_statements():
        yield


@pytest.fixture
def moved(monkeypatch):
    """The number of rows in each table that a task writes for a later stage."""
    from peerdisco.dataflow.columns.collect import TableCollector  # it needs pyarrow

    counts, add = [], TableCollector.add

    def counted(collector, tables):
        counts.extend(len(one) for one in tables if one.join)
        return add(collector, tables)

    monkeypatch.setattr(TableCollector, "add", counted)
    return counts
