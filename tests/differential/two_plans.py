"""Runs a query by stages, as one statement with one thread, and as one with eight threads."""

from contextlib import contextmanager
from dataclasses import dataclass, field
from unittest.mock import patch

from peerdisco.dataset.execution import running, statement_planning, ways
from peerdisco.dataset.sql.engine import Engine
from tests.statements import without_statements

THREADS = 8
OPTIONS = {"runner": "inline", "single_task": True}


@dataclass
class Seen:
    """The number of threads with which DuckDB ran each statement, and why a query ran otherwise."""

    threads: list = field(default_factory=list)
    obstacle: str = ""


@contextmanager
def granting(threads):
    """Give inline statements as many of `threads` as they ask for, and forbid the fallback."""
    seen = Seen()
    asked = []
    use_threads = Engine._using_threads

    def choose(facts, failed):
        assert not failed, "the statement has failed"
        choice = ways.choose(facts, failed)
        seen.obstacle = choice.obstacles.get(ways.STATEMENT) or choice.plan.thread_obstacle
        if choice.way is ways.STATEMENT:
            asked.append(choice.plan.statement_spec.threads_max)
        return choice

    @contextmanager
    def using_threads(engine, _threads):
        with use_threads(engine, min(threads, asked[-1])):
            seen.threads += engine.rows("SELECT current_setting('threads')")[0]
            yield

    with (
        patch.object(running, "choose", choose),
        patch.object(Engine, "_using_threads", using_threads),
        patch.object(statement_planning, "THREAD_WORK_BYTES", 1e-6),
    ):
        yield seen


@contextmanager
def noted(text):
    """Add a query's text to any error."""
    try:
        yield
    except Exception as error:
        error.add_note(text)
        raise


def collect(dataset):
    return dataset.collect(**OPTIONS).to_arrow()


def by_stages(dataset):
    with without_statements():
        return dataset.collect(runner="inline", single_task=False).to_arrow()


def assert_identical(actual, expected, *, is_ordered):
    """Compare names, types and values, including the last digit of a float and a zero's sign."""
    assert actual.schema == expected.schema
    ours, theirs = (_list_rows(table, is_ordered) for table in (actual, expected))
    assert len(ours) == len(theirs), (len(ours), len(theirs), ours[:5], theirs[:5])
    for number, (our_row, their_row) in enumerate(zip(ours, theirs, strict=True)):
        assert our_row == their_row, f"row {number}: {our_row} instead of {their_row}"


def _list_rows(table, is_ordered):
    rows = map(repr, zip(*(column.to_pylist() for column in table.columns), strict=True))
    return list(rows) if is_ordered else sorted(rows)


def compare_plans(dataset, *, is_ordered=False, repeats=1, judge=assert_identical):
    """Assert that all plans agree, and return what the last run has seen.

    `judge` compares the stages with one thread. More threads must change nothing at all.
    """
    with granting(1) as seen:
        single = collect(dataset)
    if not seen.threads:
        return seen
    assert seen.threads == [1]
    judge(single, by_stages(dataset), is_ordered=is_ordered)
    for _ in range(repeats):
        with granting(THREADS) as seen:
            assert_identical(collect(dataset), single, is_ordered=is_ordered)
    return seen
