"""A query reads local files in place if its only node sees them, and otherwise uploads them."""

import json
import os
from pathlib import Path

import pytest

pytest.importorskip("duckdb")

import pyarrow as pa
from pyarrow import parquet

from peerdisco import BadQuery, JobError, read
from peerdisco.client import Cluster
from peerdisco.client.jobs import packing, text_splitting
from peerdisco.dataset.execution import facts, ways
from tests.peerdisco.end_to_end.conftest import Nodes
from tests.peerdisco.end_to_end.datasets.observing import capture_spec

pytestmark = [pytest.mark.slow, pytest.mark.ci]

ROWS = 20_000
TOTAL = sum(range(ROWS))


@pytest.fixture(scope="module")
def daemon(tmp_path_factory):
    nodes = Nodes(tmp_path_factory.mktemp("own"))
    yield nodes("node", "--slots", "2")
    nodes.stop()


@pytest.fixture(autouse=True)
def _with_small_ranges(daemon, tmp_path, monkeypatch):
    monkeypatch.setenv("PEERDISCO", daemon.http)
    monkeypatch.setattr(text_splitting, "RANGE_BYTES", 64 << 10)
    monkeypatch.setattr(ways.SINGLE_TASK, "other_bytes_max", 1000)
    monkeypatch.chdir(tmp_path)


def write(name, count=ROWS):
    numbers = range(count)
    if name.endswith("parquet"):
        parquet.write_table(pa.table({"n": numbers}), name)
    elif name.endswith("csv"):
        Path(name).write_text("n,note\n" + "".join(f'{n},"a, b"\n' for n in numbers))
    else:
        Path(name).write_text("".join(json.dumps({"n": n}) + "\n" for n in numbers))
    return read(name)


def is_in_place(action, *arguments, **options):
    spec = capture_spec(action, *arguments, **options)
    return any(url.startswith("file://") for urls in spec.inputs for url in urls)


def total(rows, **options):
    return rows.agg(n="sum(n)").collect(**options)


@pytest.mark.parametrize("name", ["a.parquet", "a.csv", "a.jsonl"])
def test_nothing_is_uploaded(name, monkeypatch):
    rows = write(name)
    monkeypatch.setattr(Cluster, "put_blob", lambda *_, **__: pytest.fail("a file was sent"))
    result = total(rows)
    assert list(result.rows()) == [(TOTAL,)]
    assert (result.jobs[0].status().stages[0].done > 1) == (name != "a.parquet")
    assert [row["n"] for row in rows.take(2)] == [0, 1]


def test_a_job_that_cannot_be_repeated_reads_copies(monkeypatch):
    rows = write("a.parquet")
    assert is_in_place(rows.collect)
    assert not is_in_place(rows.map(dict).collect)
    assert not is_in_place(rows.write, "tag://copy")
    assert not is_in_place(rows.collect, cache=True)
    assert not is_in_place(rows.collect, max_failed_inputs=0.5)
    monkeypatch.setattr(facts, "own_file_view", lambda: "another machine")
    assert not is_in_place(rows.collect)


def test_a_large_file_without_ranges_is_uploaded_in_chunks():
    Path("a.txt").write_text("é\n" * 100_000, "utf-16")
    assert not is_in_place(read("a.txt").count)
    assert not is_in_place(write("a.csv").filter("n < 0").take, 1)


@pytest.mark.parametrize("name", ["a.parquet", "a.csv", "a.jsonl"])
def test_a_file_that_changes_is_uploaded_and_read_again(name, monkeypatch, capfd):
    rows = write(name)
    submit = Cluster.submit

    def change_and_submit(cluster, pack):
        write(name, ROWS + 1)
        return submit(cluster, pack)

    monkeypatch.setattr(Cluster, "submit", change_and_submit)
    result = total(rows, name=name[2:])
    assert list(result.rows()) == [(TOTAL + ROWS,)]
    assert len(list(result.jobs[0].cluster.all_jobs(f"{name[2:]}@"))) == 1
    assert "peerdisco:" not in capfd.readouterr().err


@pytest.mark.parametrize("name", ["a.parquet", "a.csv"])
def test_a_file_that_the_node_cannot_see_is_uploaded(name, monkeypatch):
    rows = write(name)
    find_urls = packing.find_urls

    def find_private_urls(paths):  # Each process resolves this link to its own directory.
        urls = find_urls(paths)
        return {path: url.replace(os.getcwd(), "/proc/self/cwd") for path, url in urls.items()}

    monkeypatch.setattr(packing, "find_urls", find_private_urls)
    assert list(total(rows).rows()) == [(TOTAL,)]


def test_an_error_has_the_line_number_of_the_whole_file(capfd):
    write("a.jsonl")
    with Path("a.jsonl").open("a") as file:
        file.write('{"n": oops}\n')
    with pytest.raises((JobError, BadQuery), match=f"a.jsonl, line {ROWS + 1}"):
        total(read("a.jsonl"))
    assert "byte ranges" not in capfd.readouterr().err


@pytest.mark.parametrize("name", ["a.parquet", "a.csv", "a.jsonl"])
def test_show_needs_no_upload_even_to_another_machine(name, monkeypatch, capsys):
    monkeypatch.setattr(facts, "own_file_view", lambda: "another machine")
    rows = write(name)
    assert not is_in_place(rows.filter("n > 5").show)
    monkeypatch.setattr(Cluster, "submit", lambda *_: pytest.fail("a job was submitted"))
    rows.select(double="2 * n").show(2)
    assert capsys.readouterr().out.split()[:3] == ["double", "0", "2"]
