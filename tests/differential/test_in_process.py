"""A query has the same rows in the program's own process as on a node, and as in DuckDB."""

import json
import os
import signal
import threading
import warnings
from pathlib import Path

import pytest

pytest.importorskip("duckdb")

from peerdisco import from_items, query, read
from peerdisco.client import local_jobs
from peerdisco.client.job import Job
from peerdisco.dataset.execution import (
    direct_scans,
    facts,
    planning,
    tasks,
    ways,
)
from peerdisco.dataset.sql.engine import planning_engine

STATEMENTS = [
    (
        "select city, sum(amount) from 'orders*.parquet' join 'shops.csv' using (shop) "
        "group by city order by city"
    ),
    (
        "select id, rank() over (partition by shop order by amount, id) from 'orders*.parquet' "
        "order by id"
    ),
    "select * from 'shops.csv' where shop not in (select shop from 'orders*.parquet') order by 1",
    "select * from 'orders*.parquet' limit 7",
    "select shop, max(note) from 'notes.jsonl' group by shop order by shop",
    "select * from 'shops.csv' where false",
    "select 6 * 7",
]
DATASETS = {
    "widened column": lambda: read("late.csv").group_by().agg(total="sum(x)"),
    "sample": lambda: read("orders*.parquet").sample(0.1, seed=3),
    "sample of lines": lambda: read("shops.csv").sample(0.5, seed=3),
    "items": lambda: from_items([{"a": 1}, {"a": 2.5, "b": "x"}]).sort("a desc"),
    "text": lambda: read("shops.csv", "text"),
}


class NeedsNode(BaseException):
    """Raised in place of starting the embedded node."""


@pytest.fixture(scope="module")
def folder(database, tmp_path_factory):
    folder = tmp_path_factory.mktemp("in-process")
    for part in range(2):
        rows = f"select range + {part}00 as id, id % 7 as shop, id % 11 as amount from range(99)"
        database.sql(rows).write_parquet(str(folder / f"orders{part}.parquet"))
    (folder / "shops.csv").write_text(
        "shop,city\n" + "".join(f"{shop},city{shop % 3}\n" for shop in range(9))
    )
    notes = (json.dumps({"shop": number % 4, "note": f"n{number}"}) for number in range(20))
    (folder / "notes.jsonl").write_text("\n".join(notes))
    (folder / "late.csv").write_text("x\n" + "1\n" * 300_000 + "0.5\n")
    return folder


@pytest.fixture(autouse=True)
def _without_cluster(folder, monkeypatch):
    submit = Job._submit_as

    def submit_to_named_peer(job, *arguments):
        if job._peer is None:
            raise NeedsNode
        return submit(job, *arguments)

    monkeypatch.chdir(folder)
    monkeypatch.setattr(Job, "_submit_as", submit_to_named_peer)
    monkeypatch.setattr(planning, "SINGLE_TASK_DEFAULT", True)
    for module in ("peerdisco.dataset.execution.facts", "peerdisco.client.resolve"):
        monkeypatch.setattr(f"{module}.would_start_node", lambda peer: peer is None)
    monkeypatch.setattr(facts.QueryFacts, "room", facts.Room())
    monkeypatch.setattr(local_jobs.LOCAL_JOBS, "_views", {})
    monkeypatch.setattr(local_jobs.LOCAL_JOBS, "_publishers", {})


@pytest.mark.parametrize("statement", STATEMENTS)
def test_sql_equals_duckdb_here_and_on_a_node(statement, database, whole_node):
    expected = database.sql(statement).fetchall()
    here = query(statement).collect()
    on_node = query(statement).collect(peer=whole_node.address)
    assert list(here.rows()) == expected
    assert here.to_arrow() == on_node.to_arrow()


@pytest.mark.parametrize("name", DATASETS)
def test_a_dataset_has_the_same_rows_here_and_on_a_node(name, whole_node):
    here = DATASETS[name]().collect()
    assert len(here) > 0
    assert here.to_arrow() == DATASETS[name]().collect(peer=whole_node.address).to_arrow()


@pytest.mark.quick
@pytest.mark.parametrize(
    "action",
    [
        lambda shops: shops.map(dict).collect(),
        lambda shops: shops.select(n="unnest(range(shop))").collect(),
        lambda shops: shops.collect(timeout=60),
        lambda shops: shops.collect(memory="1G"),
        lambda shops: shops.collect(single_task=False),
        lambda shops: shops.persist(),
        lambda shops: shops.select(n="cast(city as int)").collect(),
    ],
    ids=["function", "unnest", "timeout", "memory", "stages", "persist", "failure"],
)
def test_queries_that_cannot_run_in_process_need_a_node(action):
    with pytest.raises(NeedsNode):
        action(read("shops.csv"))


def test_a_large_input_uses_the_node(monkeypatch):
    monkeypatch.setattr(ways.IN_PROCESS, "other_bytes_max", 4000)
    assert read("shops.csv").count() == 9
    with pytest.raises(NeedsNode):
        read("late.csv").count()


@pytest.mark.ci
def test_the_node_takes_over_after_a_limited_number_of_jobs(monkeypatch):
    monkeypatch.setattr(local_jobs, "JOBS_MAX", 1)
    assert read("shops.csv").count() == 9
    with pytest.raises(NeedsNode):
        read("shops.csv").count()


@pytest.mark.quick
def test_tasks_leave_the_working_directory_alone(folder, monkeypatch):
    """Other threads of the program may use relative paths, and the folder may be read-only."""
    files = sorted(os.listdir())
    seen = []
    finish = tasks.Spools.close

    def observe(spools):
        seen.append((Path.cwd(), sorted(os.listdir())))
        finish(spools)

    links = []
    symlink = os.symlink
    monkeypatch.setattr(os, "symlink", lambda *paths: links.append(paths[1]) or symlink(*paths))
    monkeypatch.setattr(tasks.Spools, "close", observe)
    monkeypatch.setattr(direct_scans, "ROWS_MIN", 0)
    assert read("orders*.parquet").filter("amount >= 0").count() == 198
    assert seen == [(folder, files)]
    assert links
    assert not any(Path(link).resolve().is_relative_to(folder) for link in links)
    assert all(map(os.path.isabs, links))


@pytest.mark.quick
def test_a_second_thread_uses_the_node_instead_of_waiting(monkeypatch):
    outcomes = []
    finish = tasks.Spools.close

    def query_in_thread():
        with pytest.raises(NeedsNode) as raised:
            from_items([1]).count()
        outcomes.append(raised.type)

    def start_thread(spools):
        thread = threading.Thread(target=query_in_thread)
        thread.start()
        thread.join()
        finish(spools)

    monkeypatch.setattr(tasks.Spools, "close", start_thread)
    assert read("shops.csv").count() == 9
    assert outcomes == [NeedsNode]


@pytest.mark.quick
@pytest.mark.parametrize("error", [KeyboardInterrupt, TimeoutError])
def test_an_interruption_does_not_start_the_node(error, monkeypatch):
    def interrupt(*_):
        raise error

    monkeypatch.setattr(tasks.Process, "__call__", interrupt)
    with pytest.raises(error):
        read("shops.csv").count()


@pytest.mark.ci
@pytest.mark.parametrize("error", [KeyboardInterrupt, SystemExit, ValueError])
def test_a_signal_during_a_statement_raises_the_error_of_its_handler(error, monkeypatch):
    def interrupt(*_):
        raise error

    def run_long_statement(*_):
        signal.setitimer(signal.ITIMER_VIRTUAL, 0.02)
        planning_engine().rows("select sum(hash(range)) from range(10_000_000_000)")

    monkeypatch.setattr(tasks.Process, "__call__", run_long_statement)
    previous = signal.signal(signal.SIGVTALRM, interrupt)
    try:
        with pytest.raises(error):
            read("shops.csv").count()
        assert signal.getsignal(signal.SIGVTALRM) is interrupt
    finally:
        signal.setitimer(signal.ITIMER_VIRTUAL, 0)
        signal.signal(signal.SIGVTALRM, previous)


def test_the_warnings_of_tasks_appear_as_on_a_node(whole_node, capsys):
    infinite = read("shops.csv").select(t="if(shop > 0, 'infinity', '2020-01-01')::timestamp_ns")
    with warnings.catch_warnings(action="error"):
        infinite.collect()
        here = capsys.readouterr().err
        infinite.collect(peer=whole_node.address)
    assert "WARNING: " in here
    assert here == capsys.readouterr().err
