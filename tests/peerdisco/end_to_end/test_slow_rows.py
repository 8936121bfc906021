"""A slow function over one small file uses the slots of real nodes, and calls each row once."""

import os
import time

import pytest

pytest.importorskip("duckdb")

from peerdisco import increment_counter, read

ROWS = 50


@pytest.fixture
def numbers(cluster, tmp_path):
    path = tmp_path / "numbers.csv"
    path.write_text("n\n" + "".join(f"{n}\n" for n in range(ROWS)))
    return read(path, schema={"n": int}, peer=cluster)


@pytest.mark.parametrize("limits", [{}, {"remember": "slow-rows"}], ids=["plain", "remember"])
def test_spread_calls_keep_the_env_counters_and_bad_records_of_their_job(numbers, tmp_path, limits):
    log = tmp_path / "calls"

    def slow(row):
        with log.open("a") as file:
            print(row["n"], file=file)
        time.sleep(0.06)
        increment_counter("calls")
        if row["n"] == 40:
            raise KeyError(os.environ["WORD"])
        return {"n": row["n"], "process": os.getpid()}

    options = {"max_bad_records": 1, "env": {"WORD": "sesame"}, "max_cores": 2, "show": False}
    rows = numbers.map(slow, **limits).collect(**options)
    job = rows.jobs[0]
    assert [row["n"] for row in rows] == [n for n in range(ROWS) if n != 40]
    assert len({row["process"] for row in rows}) > 1
    assert sorted(map(int, log.read_text().split())) == list(range(ROWS))
    assert job.counters() == {"calls": ROWS}
    assert [(bad.line, bad.error) for bad in job.bad_records()] == [(42, "KeyError: 'sesame'")]
    assert not [other for other in job.cluster.jobs().jobs if "-calls@" in other.name]


@pytest.mark.ci
def test_calls_of_a_blocking_async_function_are_spread_too(numbers):
    async def block(row):
        time.sleep(0.06)  # noqa: ASYNC251 - that is the point
        return {"n": row["n"], "process": os.getpid()}

    rows = list(numbers.map(block).collect(max_cores=2))
    assert [row["n"] for row in rows] == list(range(ROWS))
    assert len({row["process"] for row in rows}) > 1


def test_repartition_gives_that_many_tasks_however_few_the_bytes(numbers):
    rows = numbers.repartition(5).collect()
    assert sorted(row["n"] for row in rows) == list(range(ROWS))
    assert [stage.done for stage in rows.jobs[0].status().stages] == [1, 5]


def test_state_that_a_late_row_sets_reaches_all_following_rows(numbers):
    section = "first"

    def label(row):
        nonlocal section
        time.sleep(0.06)
        if row["n"] == 30:
            section = "second"
        return {"section": section, "process": os.getpid()}

    rows = list(numbers.map(label).collect(max_cores=2, show=False))
    assert [row["section"] for row in rows] == ["first"] * 30 + ["second"] * 20
    assert len({row["process"] for row in rows}) > 1
