"""Previews and downloads of results and files, judged by csv, json and pyarrow."""

import datetime as dt
import gzip
import http.client
import io
import json
import os
import random
import socket
from dataclasses import dataclass
from pathlib import Path
from urllib.request import Request, urlopen

import psutil
import pytest

import peerdisco
from peerdisco import DDFS, Job, result_iterator
from peerdisco.client.target import parse_target
from tests.peerdisco.end_to_end.conftest import client, wait_until
from tests.peerdisco.end_to_end.downloads import Web

PNG = b"\x89PNG\r\n\x1a\n" + bytes(40)


@pytest.fixture
def web(three):
    return Web(three[1])


def yielding(cluster, *tasks, **options):
    """A finished job whose tasks yield these records, and the path of its results."""
    job = Job("shown", cluster).run(
        input=[f"raw://{number}" for number in range(len(tasks))],
        map=lambda line, tasks: tasks[int(line)],
        params=tasks,
        **options,
    )
    job.wait()
    return job, f"jobs/{job.name}/results"


def exporters(node):
    found = []
    for child in psutil.Process(node.process.pid).children():
        try:
            found += [child] * ("peerdisco.exporter" in child.cmdline())
        except psutil.Error:
            continue
    return found


def test_downloads_have_the_records_that_a_program_reads(cluster, web):
    rng = random.Random(1)

    def pair(number):
        return "k" + "".join(rng.choices('aé😀,"\n\r\t ;', k=rng.randrange(30))), number

    # Integers first and floats later: Parquet needs the wider type from its first row on.
    tasks = [pair(n) for n in range(40_000)], [], [pair(n / 4) for n in range(40_000)]
    job, results = yielding(cluster, *tasks)
    records = list(result_iterator(job.wait()))
    rows = [[key, str(value)] for key, value in records]
    assert [["key", "value"], *rows] == web.csv(f"{results}/download")
    assert job.name.replace("@", "-").replace(":", "-") + ".csv" == web.saved_as
    preview = web.json(f"{results}/preview")
    assert (rows[:50], [False, True], True) == tuple(
        map(preview.get, ("rows", "numeric", "has_more"))
    )
    assert preview == web.json(f"{results}/preview?wait_s=0")
    objects = [{"key": key, "value": value} for key, value in records]
    assert objects == web.lines(f"{results}/download")
    assert objects == web.parquet(f"{results}/download")


@pytest.mark.ci
def test_any_value_is_shown_and_no_code_is_run(cluster, web, tmp_path):
    @dataclass
    class Point:
        x: int

    class Runs:
        def __getstate__(self):
            return {"size": 1}

        def __setstate__(self, state):
            (tmp_path / "made").touch()

    def values(_, number):
        given = ["=1+1", -1, b"\xff", "\ud800", number, 10**30, dt.date(2026, 1, 2), None]
        return enumerate([*given, {"a": [Point(1)]}, Runs(), "x" * 999])

    job, finite = (
        Job("shown", cluster).run(input=["raw://a"], map=values, params=number)
        for number in (float("nan"), 0.5)
    )
    job.wait()
    finite.wait()
    (tmp_path / "made").unlink(missing_ok=True)  # a task copies its records
    results = f"jobs/{job.name}/results"
    cells = [row[1] for row in web.csv(f"{results}/download")[1:]]
    assert ["'=1+1", "-1", r"\xff", r"\ud800", "nan", str(10**30), "2026-01-02", ""] == cells[:8]
    assert "JSON cannot hold" in web.json(f"{results}/download?format=jsonl", 422)["detail"]
    found = [line["value"] for line in web.lines(f"jobs/{finite.name}/results/download")]
    assert ["=1+1", 0.5, 10**30, {"a": ["Point(x=1)"]}] == [found[at] for at in (0, 4, 5, 8)]
    cells = [row[1] for row in web.json(f"{results}/preview")["rows"]]
    assert (None, "x" * 199 + "…") == (cells[7], cells[10])
    assert "Runs(size=1)" == cells[9]
    assert not (tmp_path / "made").exists()
    refusal = web.json(f"{results}/download?format=parquet", 422)["detail"]
    assert "CSV and JSON lines" in refusal or "lacks" in refusal


def test_empty_and_temporary_results_and_bad_requests(cluster, web):
    _, results = yielding(cluster, [])
    assert [["key", "value"]] == web.csv(f"{results}/download")
    assert [] == web.json(f"{results}/preview")["rows"]
    assert "use text, csv" in web.json(f"{results}/download?format=xls", 400)["detail"]
    web.get("jobs/none@1/results/preview", 404)
    job, kept = yielding(cluster, [("a", (1, 2))], [("b", (3, 4))], temporary=True)
    rows = web.csv(f"{kept}/download?columns=k,x,y")
    assert [["k", "x", "y"], ["a", "1", "2"], ["b", "3", "4"]] == rows
    job.purge()
    assert [] == web.parquet(f"{results}/download")


@pytest.mark.ci
def test_failed_and_lost_items_are_rows(cluster, web):
    def call(number):
        return os._exit(1) if number == 2 else 6 // number

    mapped = peerdisco.map(call, range(4), peer=cluster, return_exceptions=True, retries=0)
    list(mapped)
    rows = web.lines(f"jobs/{mapped.name}/results/download")
    assert [(0, None), (1, 6), (2, None), (3, 2)] == [(row["item"], row["value"]) for row in rows]
    assert rows[0]["error"].startswith("ZeroDivisionError")
    assert [True, False, True, False] == [bool(row["error"]) for row in rows]


def test_tables_keep_their_columns(cluster, web):
    pa, np = pytest.importorskip("pyarrow"), pytest.importorskip("numpy")
    tables = pa.table({"city": ["a"], "n": [1]}), pa.table({"n": [None, 2.5], "city": ["b", "c"]})
    job, results = yielding(cluster, *([peerdisco.Columns(one, keys=["city"])] for one in tables))
    expected = job.result().to_arrow().to_pylist()
    assert expected == web.parquet(f"{results}/download") == web.lines(f"{results}/download")
    preview = web.json(f"{results}/preview")
    assert [["a", "1.0"], ["b", None], ["c", "2.5"]] == preview["rows"]
    _, results = yielding(cluster, [(np.int64(1), np.arange(2000))])
    assert [{"key": 1, "value": list(range(2000))}] == web.lines(f"{results}/download")


@pytest.mark.parametrize("form", ["csv", "parquet"])
def test_a_written_output_is_one_table(cluster, web, form):
    if form == "parquet":
        pytest.importorskip("pyarrow")
    tag = f"shown:out@{form}"
    _, results = yielding(cluster, [("a", 1)], [("b", 2)], output=f"tag://{tag}")
    parts = web.json(f"{results}/preview")
    assert (f"tag://{tag}", list(web.files(tag))) == (
        parts["output"],
        [r[0] for r in parts["rows"]],
    )
    assert [["a", "1"], ["b", "2"]] == web.json(f"tags/{tag}/preview")["rows"]
    if form == "csv":
        assert b"key,value\na,1\nb,2\n" == web.get(f"tags/{tag}/download")
    else:
        assert [1, 2] == [row["value"] for row in web.parquet(f"tags/{tag}/download")]
    assert f"shown-out.{form}" == web.saved_as


def test_chunks_download_as_the_file_that_was_stored(cluster, web, tmp_path):
    text = b"id;note\n" + b"".join(b'%d;"a\nb"\n' % number for number in range(3000))
    (tmp_path / "notes.csv.gz").write_bytes(gzip.compress(text))
    (tmp_path / "old.txt").write_text("one\ntwo\n")
    DDFS(cluster).chunk("shown:texts", [tmp_path / "old.txt"], format="disco")
    DDFS(cluster).chunk("shown:texts", [tmp_path / "notes.csv.gz"], chunk_size=8000)
    page = web.json("tags/shown:texts/files?limit=1")
    assert (2, 1, False) == (page["total"], page["next"], page["is_whole"])
    assert page["files"][0]["entries"] > 1
    files = web.files("shown:texts")
    assert (text, "notes.csv") == (web.get(files["notes.csv.gz"]), web.saved_as)
    preview = web.json(f"{files['notes.csv.gz']}/preview")
    assert (["id", "note"], ["0", "a\nb"]) == (preview["columns"], preview["rows"][0])
    assert b"one\ntwo\n" == web.get("tags/shown:texts/files/old.txt")
    assert "one\ntwo\n" == web.json(f"{files['old.txt']}/preview")["text"]
    web.get("tags/shown:texts/download", 409)
    with urlopen(f"http://{web.node.http}/data/shown:texts", timeout=60) as response:
        assert files["notes.csv.gz"] in response.read().decode()


@pytest.mark.quick
def test_unnamed_blobs_are_joined_as_the_text_that_a_job_reads(web):
    for data in (b"c\n", gzip.compress(b"a\nb\n")):
        url = f"http://{web.node.http}/api/v1/tags/shown:posted/chunks"
        urlopen(Request(url, data, {"X-Peerdisco": "1"}), timeout=60).close()
    assert b"a\nb\nc\n" == web.get("tags/shown:posted/download")


@pytest.mark.quick
def test_records_of_a_tag_get_the_columns_of_all(cluster, web, tmp_path):
    (tmp_path / "events.log").write_text('{"a": 1}\n' * 60 + '{"b": "x"}\n')
    read = lambda file, *_: map(json.loads, file)  # noqa: E731
    DDFS(cluster).chunk("shown:records", [tmp_path / "events.log"], reader=read)
    assert [["a", "b"], *[["1", ""]] * 60, ["", "x"]] == web.csv("tags/shown:records/download")
    assert "events.log.csv" == web.saved_as


@pytest.mark.ci
def test_only_raster_images_are_shown_and_tokens_protect(cluster, web):
    svg = b"<svg><script>alert(1)</script></svg>"
    given = {"a.svg": PNG, "b.png": svg, "c.jsonl.gz": gzip.compress(b'{"a": [true]}\n')}
    DDFS(cluster).push("shown:files", [(io.BytesIO(data), name) for name, data in given.items()])
    files = web.files("shown:files")
    previews = [web.json(f"{files[name]}/preview") for name in given]
    assert ["image", "text", "table"] == [one["kind"] for one in previews]
    assert (PNG, "image/png") == (web.get(f"{files['a.svg']}/image"), web.headers["Content-Type"])
    web.get(f"{files['b.png']}/image", 422)
    for name, data in given.items():
        assert (data, name) == (web.get(f"tags/shown:files/files/{name}"), web.saved_as)
        assert "sandbox" in web.headers["Content-Security-Policy"]
        assert "nosniff" == web.headers["X-Content-Type-Options"]
    DDFS(cluster).setattr("shown:files", "ddfs:read-token", "secret")
    image = files["a.svg"]
    for path in ("tags/shown:files/files", image, f"{image}/preview", f"{image}/image"):
        web.get(path, 401)
        web.get(path, **{"X-Peerdisco-Tag-Token": "secret"})


def test_a_failure_after_the_first_byte_breaks_the_connection(cluster, web):
    _, results = yielding(cluster, [(n, ("x" * 1000, 1)) for n in range(9000)], [(0, (1, 2, 3))])
    path = f"{results}/download?columns=a,b,c"
    with pytest.raises((http.client.IncompleteRead, ConnectionError)):
        web.get(path)
    with socket.create_connection(web.node.http.rsplit(":", 1), timeout=60) as old:
        old.sendall(f"GET /api/v1/{path} HTTP/1.0\r\nHost: localhost\r\n\r\n".encode())
        with pytest.raises(ConnectionResetError), old.makefile("rb") as response:
            response.read()


@pytest.mark.ci
def test_downloads_are_limited_and_only_writers_trigger_recomputation(nodes, peerdisco):
    """Downloads take no slot, end with their clients, and recompute only for writers."""
    limits = ("downloads_max=1", "queue_timeout_s=0.2")
    node = nodes("one", "--slots", "1", *(f"--set=exports.{one}" for one in limits))
    cluster, web = client(node), Web(node)
    _, large = yielding(cluster, [("x" * 1000, 1)] * 50_000)
    job, kept = yielding(cluster, [("a", 1)], temporary=True)
    busy = Job("busy", cluster).run(input=["raw://a"], map=lambda *_: __import__("time").sleep(99))
    wait_until(lambda: cluster.job(busy.name).attempts, "the slot is busy")
    web.get(f"jobs/{busy.name}/results/download", 409)
    with urlopen(f"http://{node.http}/api/v1/{large}/download", timeout=60):
        assert "other downloads" in web.json(f"{kept}/download", 503)["detail"]
        assert web.json(f"{large}/preview")["has_more"]
    wait_until(lambda: not exporters(node), "the process ends with its client")
    busy.kill()

    token = peerdisco("token", "create", "--read-only", peer=node.http).stdout.strip()
    reader = {"Authorization": f"Bearer {parse_target(token).token}"}
    assert web.get(f"{kept}/download", **reader).endswith(b"a,1\n")
    for path in list(Path(node.root).rglob("*")):
        if path.is_file() and "segments" in path.parts:
            path.unlink()
    version = cluster.job(job.name).version
    assert "may write" in web.json(f"{kept}/download", 503, **reader)["detail"]
    assert version == cluster.job(job.name).version
    web.get(f"{kept}/download", 503)
    assert [("a", 1)] == list(job.result())
    cluster.session.close()
