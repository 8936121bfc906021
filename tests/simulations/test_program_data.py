"""What a simulated program may write, and how its tags and files are read for comparison."""

import contextlib
import gzip
import io
import sqlite3

import pytest

import peerdisco
from peerdisco.client.errors import BadJob
from peerdisco.client.simulating import VARIABLE, check_write
from peerdisco_sim.userprogram.rows import compare_tables, to_row
from peerdisco_sim.userprogram.supervisor import Supervisor
from peerdisco_sim.userprogram.tables import read_tables


def run_job(**options):
    return peerdisco.Job().run(input=["raw://a"], map=lambda line, params: [(line, 1)], **options)


WRITES = {
    "file": lambda out: peerdisco.from_items([1]).write(f"{out}/a.csv"),
    "folder": lambda out: peerdisco.from_items([1]).write(f"file://{out}"),
    "database": lambda out: peerdisco.from_items([1]).write_sql("t", f"postgresql:///a?host={out}"),
    "secret": lambda out: peerdisco.from_items([1]).write_sql("t", peerdisco.secret("SHOP")),
    "job": lambda out: run_job(output=f"file://{out}.csv"),
    "inline": lambda out: run_job(output=f"file://{out}.csv", runner="inline"),
    "save": lambda out: run_job(runner="inline").result().save(f"{out}.csv"),
    "store": lambda out: run_job(runner="inline").result().save("memory://test-2/a.csv"),
    "download": lambda out: peerdisco.DDFS().download("notes", out),
    "backup": lambda out: peerdisco.Backups(out).create(),
}


@pytest.fixture
def ddfs(nodes, monkeypatch):
    pytest.importorskip("duckdb")
    monkeypatch.setenv("PEERDISCO", nodes[0].address)
    return peerdisco.DDFS()


@contextlib.contextmanager
def supervised(root, nodes=()):
    with (
        contextlib.closing(Supervisor(root, ["memory://test"])) as supervisor,
        pytest.MonkeyPatch.context() as patch,
    ):
        supervisor.addresses = [node.address for node in nodes]
        patch.setenv(VARIABLE, supervisor.variable)
        yield


@pytest.mark.parametrize("kind", WRITES)
def test_a_write_outside_the_simulation_is_refused(ddfs, nodes, tmp_path, kind):
    ddfs.push("notes", [(io.BytesIO(b"a"), "a.txt")])
    with supervised(tmp_path / "trial", nodes), pytest.raises(BadJob, match="refused a write"):
        WRITES[kind](tmp_path / "out")
    assert [] == list(tmp_path.glob("out*"))


@pytest.mark.quick
def test_only_places_below_an_allowed_place_are_allowed(tmp_path):
    (tmp_path / "link").symlink_to(tmp_path.parent)
    with supervised(tmp_path):
        for place in (tmp_path / "a", f"file://{tmp_path}/a", "memory://test/a", "tag://a"):
            check_write(place)
        for place in (tmp_path / "link/a", f"{tmp_path}2", "memory://test/../a", "memory://tests"):
            with pytest.raises(BadJob, match="--allow-write"):
                check_write(place)


@pytest.mark.quick
def test_a_process_that_outlives_its_simulation_may_write_nothing(tmp_path, monkeypatch):
    supervisor = Supervisor(tmp_path, [])
    supervisor.close()
    monkeypatch.setenv(VARIABLE, supervisor.variable)
    with pytest.raises(BadJob, match="has ended"):
        check_write(tmp_path / "a")


def test_sums_in_a_csv_file_may_be_rounded_but_long_ids_may_not(ddfs, tmp_path):
    def read(line):
        (tmp_path / "a.csv").write_text(f"id,sum\n{line}\n")
        return read_tables(ddfs.cluster, tmp_path, [], [])

    expected = read("10000000000000000,30")
    assert not compare_tables(expected, read("10000000000000000,29.999999999999996"))
    assert compare_tables(expected, read("10000000000000001,30"))
    assert not compare_tables(read("1,30000000000.3"), read("1,30000000000.300003"))


def test_only_the_logs_of_a_sqlite_database_are_left_out(ddfs, tmp_path):
    (tmp_path / "sales-journal").write_text("a")
    with contextlib.closing(sqlite3.connect(tmp_path / "shop.db")) as database:
        database.executescript("pragma journal_mode = wal; create table t (a)")
        tables = read_tables(ddfs.cluster, tmp_path, [], [])
    assert ["{shared}/sales-journal", "{shared}/shop.db:t"] == list(tables)


def test_every_format_is_read_as_rows_without_the_ignored_columns(ddfs, tmp_path):
    rows = peerdisco.from_items([{"key": "a", "value": 1}])
    for form in ("parquet", "csv", "jsonl"):
        rows.write(f"tag://{form}", format=form)
        rows.write(f"file://{tmp_path}/{form}", format=form)
    rows.write("tag://partitioned", partition_by="key")
    rows.write(f"{tmp_path}/a.json")
    (tmp_path / "a.csv.gz").write_bytes(gzip.compress(b"key,value\na,1\n"))
    job = run_job()
    job.result().save("tag://chunked", format="csv")
    ddfs.tag("records", job.wait())
    ddfs.tag("ignored", [["raw://a"]])
    tables = read_tables(ddfs.cluster, tmp_path, ["ign*"], ["value"])
    assert 11 == len(tables)
    assert {name: {to_row({"key": "a"}): 1} for name in tables} == tables
