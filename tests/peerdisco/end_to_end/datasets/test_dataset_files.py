"""File names and JSON documents on real daemons, where files are cut, cached and fetched."""

import json
import threading
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer

import pytest

pytest.importorskip("duckdb")

import pyarrow as pa
from pyarrow import parquet

from peerdisco import DDFS, BadInput, BadJob, from_items, jobpack, read
from peerdisco.client.cluster import Cluster

ROWS = [{"n": number} for number in range(300)]


def rows_by_file(cluster, source, **options):
    counts = read(source, filename=True, peer=cluster).group_by("filename").agg(n="count(*)")
    result = counts.collect(**options)
    return dict(result.rows()), result.jobs[-1].status().stages[0]


def test_the_cache_tells_equal_files_apart(cluster, tmp_path):
    expected = {}
    for name in ("b.csv", "a.csv"):
        (tmp_path / name).write_text("n\n1\n")
        expected[str(tmp_path / name)] = 1
        counts, stage = rows_by_file(cluster, f"{tmp_path}/*.csv", cache=True)
        assert (expected, len(expected) - 1) == (counts, stage.reused)


def test_parts_and_split_files_have_their_names(cluster, tmp_path):
    rows = from_items(ROWS, peer=cluster).with_columns(day="1")
    rows.write("tag://files:parts", partition_by="day")
    (name,), _ = rows_by_file(cluster, "tag://files:parts")
    assert name.startswith("day=1/part-")
    assert name.endswith(".parquet")
    path = tmp_path / "a.parquet"
    parquet.write_table(pa.Table.from_pylist(ROWS), path, row_group_size=100)
    counts, stage = rows_by_file(cluster, path, split_size=1024)
    assert {str(path): 300} == counts
    assert stage.done > 1


@pytest.mark.ci
def test_a_url_is_named_without_its_credentials(cluster, tmp_path):
    (tmp_path / "a.json").write_text(json.dumps(ROWS))
    handler = partial(SimpleHTTPRequestHandler, directory=tmp_path)
    with ThreadingHTTPServer(("127.0.0.1", 0), handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        place = f"127.0.0.1:{server.server_port}/a.json"
        try:
            counts, _ = rows_by_file(cluster, f"http://ada:secret@{place}?signature=secret")
        finally:
            server.shutdown()
    assert {f"http://{place}": 300} == counts


@pytest.mark.usefixtures("distributed_queries")
def test_json_lines_are_cut_but_an_array_is_not(cluster, tmp_path, monkeypatch):
    monkeypatch.setattr(Cluster, "chunk_bytes", lambda *_: 1000)
    (lines := tmp_path / "lines.json").write_text("\n".join(map(json.dumps, ROWS)))
    (array := tmp_path / "array.json").write_text(json.dumps(ROWS, indent=1))
    for path in (lines, array):
        counts, stage = rows_by_file(cluster, path)
        assert ({str(path): 300}, path == lines) == (counts, stage.done > 1)
    files = DDFS(cluster)
    files.chunk("files:json", [lines], chunk_size=1000)
    files.push("files:json", [array])
    assert {"lines.json": 300, "array.json": 300} == rows_by_file(cluster, "tag://files:json")[0]
    with pytest.warns(UserWarning, match="one JSON document"):
        files.chunk("files:cut", [array], chunk_size=1000)
    with pytest.raises(BadInput, match="Store it whole with `ddfs push`"):
        read("tag://files:cut", peer=cluster)


def test_new_options_and_formats_are_cached_apart(cluster, tmp_path):
    book = pytest.importorskip("openpyxl").Workbook()
    for number, sheet in enumerate([book.active, book.create_sheet()]):
        sheet.append(["n"])
        sheet.append([number])
    book.save(tmp_path / "a.xlsx")
    DDFS(cluster).push("files:book", [tmp_path / "a.xlsx"])
    (text := tmp_path / "a.csv").write_text('n\n"1,000"\n')
    with pa.ipc.new_file(stream := tmp_path / "a.arrow", pa.schema({"n": "int8"})) as writer:
        writer.write_table(pa.table({"n": pa.array([7], "int8")}))
    for source, options, value in (
        ("tag://files:book", {"sheet": 0}, 0),
        ("tag://files:book", {"sheet": 1}, 1),
        (stream, {}, 7),
        (text, {"thousands": ","}, 1000),
        (text, {"thousands": "."}, 1),
        (text, {"null_values": "1,000"}, None),
    ):
        result = read(source, peer=cluster, **options).collect(cache=True)
        assert [{"n": value}] == list(result)
        spec = jobpack.parse(cluster.job_pack(result.jobs[0].name)).spec
        assert ("sheet" in options) == any(one.module == "openpyxl" for one in spec.libraries)


@pytest.mark.ci
def test_resume_refuses_other_options_of_read(cluster, tmp_path):
    def check(row):
        assert row["v"] != 10 or (tmp_path / "fixed").exists()
        return row

    def collect(null, **options):
        rows = read(f"{tmp_path}/*.csv", null_values=[null], peer=cluster).map(check)
        return rows.collect(single_task=False, max_cores=1, retries=0, **options)

    (tmp_path / "1.csv").write_text("v\n1\n-9\n2\n")
    (tmp_path / "2.csv").write_text("v\n10\n")
    with pytest.raises(AssertionError) as failure:
        collect("NA")
    (tmp_path / "fixed").touch()
    with pytest.raises(BadJob, match="it passed other options to read"):
        collect("-9", resume=failure.value.__cause__.job)
    assert collect("NA", resume=failure.value.__cause__.job)["v"] == [1, -9, 2, 10]


def test_a_pruned_join_is_cached_under_the_keys_of_its_calendar(cluster, tmp_path):
    days = pa.table({"day": [n // 4 for n in range(24)], "n": range(24)})
    from_items(days, peer=cluster).write("tag://files:days", partition_by="day")
    parquet.write_table(days, tmp_path / "groups.parquet", row_group_size=4)

    def total(source, *chosen):
        parquet.write_table(pa.table({"day": pa.array(chosen, pa.int64())}), tmp_path / "c.parquet")
        calendar = read(tmp_path / "c.parquet", peer=cluster)
        joined = read(source, peer=cluster).join(calendar, "day", broadcast=True)
        rows = joined.group_by().agg(total="sum(n)").collect(cache=True)
        scan = rows.jobs[0].status().stages[2]
        return next(iter(rows))["total"], scan.done, scan.reused

    assert total("tag://files:days", 1, 2) == (22 + 38, 2, 0)
    assert total("tag://files:days", 2, 5) == (38 + 86, 2, 0)
    assert total("tag://files:days", 1, 2) == (22 + 38, 2, 2)
    totals = [total(tmp_path / "groups.parquet", *chosen) for chosen in ((), (1,), (2,))]
    assert totals == [(None, 1, 0), (22, 1, 0), (38, 1, 0)]


def test_the_stages_after_a_column_of_file_names_are_cached(cluster, tmp_path):
    """Regression: once a worker had read a file's name, its later tasks were not cached."""
    for number in range(6):
        (tmp_path / f"{number}.txt").write_text(f"{number}\n")
    lines = read(f"{tmp_path}/*.txt", filename=True, peer=cluster)
    counts = lines.group_by("filename").agg(lines="count(*)")
    counts.collect(cache=True, single_task=False)
    (job,) = counts.collect(cache=True, single_task=False).jobs
    first, second = job.status().stages
    assert (first.reused, second.reused) == (first.done, second.done)
