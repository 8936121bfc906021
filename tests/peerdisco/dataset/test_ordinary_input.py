"""Deep SQL, deep or wide files and awkward web servers are read, or are refused clearly."""

import base64
import functools
import gzip
import io
import itertools
import json
import sys
import threading
import traceback
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

duckdb = pytest.importorskip("duckdb")

import pyarrow as pa  # noqa: E402
from pyarrow import parquet  # noqa: E402

from peerdisco import BadQuery, from_items, query, read  # noqa: E402
from peerdisco.dataflow.errors import BadRecord, BadRow  # noqa: E402
from peerdisco.dataflow.texts.json_documents import NESTING_MAX  # noqa: E402
from peerdisco.dataset.sources.csv import spellings  # noqa: E402
from peerdisco.dataset.sql.depth import DEPTH_MAX  # noqa: E402
from peerdisco.errors import PeerdiscoError  # noqa: E402

INLINE = {"runner": "inline"}
LOGIN = "ada:dummy%40p%C3%A4ss@"


@pytest.fixture(autouse=True)
def _with_the_usual_recursion_limit():
    limit = sys.getrecursionlimit()
    yield
    sys.setrecursionlimit(limit)


@pytest.mark.ci("select")
@pytest.mark.parametrize("way", ["select", "query", "parameter", "aggregate"])
def test_a_long_chain_is_computed_in_the_order_of_duckdb(way):
    count = 100 if way == "select" else 300
    table = pa.table({f"q{number}": [1e16 if number == 40 else 0.7] for number in range(count)})
    chain = " + ".join(table.column_names) + " - 1e16"
    rows = {
        "select": lambda: from_items(table).select(score=chain),
        "query": lambda: query(f"select {chain} as score from t", t=table),
        "parameter": lambda: query(f"select {chain} + $n as score from t", t=table, n=0),
        "aggregate": lambda: from_items(table).filter(f"{chain} > 0").agg(score=f"sum({chain})"),
    }[way]()
    ((expected,),) = duckdb.from_arrow(table).select(chain).fetchall()
    assert list(rows.collect(**INLINE)) == [{"score": expected}]


@pytest.mark.parametrize("depth", [DEPTH_MAX + 1, 900, 5000])
def test_deeper_sql_is_refused_with_its_limit(depth):
    chain = " + ".join(["n"] * (depth + 1))
    rows = from_items([{"n": 1}])
    for build in (lambda: rows.select(s=chain), lambda: query(f"select {chain} from t", t=rows)):
        with pytest.raises(BadQuery, match=f"more than {DEPTH_MAX} levels"):
            build()


def write_nested(path, depth, opening="[", closing="]"):
    path.write_text(f'{{"id": 1, "x": {opening * depth}1{closing * depth}}}\n')
    return path


@pytest.mark.parametrize("brackets", [("[", "]"), ('{"a":', "}")])
def test_json_is_read_up_to_its_limit(tmp_path, brackets):
    path = write_nested(tmp_path / "a.jsonl", NESTING_MAX, *brackets)
    rows = read(path).filter("x is not null").collect(**INLINE)
    assert list(rows) == [json.loads(path.read_text())]


@pytest.mark.parametrize("name", ["a.jsonl", "a.json"])
@pytest.mark.parametrize("depth", [NESTING_MAX + 1, 200, 450, 700, 100_000])
def test_deeper_json_is_refused_with_its_limit(tmp_path, name, depth):
    path = write_nested(tmp_path / name, depth)
    for step in (lambda rows: rows, lambda rows: rows.map(dict)):
        with pytest.raises((PeerdiscoError, BadRow), match="nested more than 62 levels"):
            step(read(path)).filter("x is not null").collect(**INLINE)


def test_json_that_cannot_be_parsed_is_refused_with_the_same_limit(tmp_path):
    path = write_nested(tmp_path / "a.jsonl", 100_000)
    with pytest.raises(BadRow, match=r"line 1: .* more than 62 levels deep.* max_bad_records"):
        read(path).take(1, **INLINE)


@pytest.mark.parametrize("depth", [NESTING_MAX + 1, 200])
def test_a_deep_result_of_a_function_is_refused_too(depth):
    rows = from_items([1]).map(lambda _: functools.reduce(lambda x, _: [x], range(depth), 1))
    with pytest.raises(BadQuery, match="nested more than 62 levels"):
        rows.collect(**INLINE)


def test_parquet_that_cannot_be_read_back_is_not_written(tmp_path):
    target = tmp_path / "a.parquet"
    read(write_nested(tmp_path / "a.jsonl", 49)).write(target, **INLINE)
    with pytest.raises((PeerdiscoError, BadRecord), match=r"'x' is nested too deeply .* 98 levels"):
        read(write_nested(tmp_path / "b.jsonl", 50)).write(target, **INLINE)
    assert read(target).take(1, **INLINE) == [json.loads((tmp_path / "a.jsonl").read_text())]


def test_parquet_that_is_too_deep_is_not_an_outage(tmp_path):
    value = functools.reduce(lambda x, _: [x], range(50), 1)
    parquet.write_table(pa.table({"x": [value]}), path := tmp_path / "a.parquet")
    with suppress(OSError):
        parquet.read_metadata(path)
        pytest.skip("this version of pyarrow has no limit")
    with pytest.raises((PeerdiscoError, BadRow), match=r"a\.parquet: a column .* 98 levels"):
        read(path).take(1, **INLINE)


def test_the_advice_for_deep_json_works(tmp_path):
    path = write_nested(tmp_path / "a.jsonl", 200)
    assert list(read(path).select("id").collect(**INLINE)) == [{"id": 1}]
    assert list(read(path).map(lambda row: len(row["x"])).collect(**INLINE)) == [1]
    (row,) = read(path, schema={"x": str}).collect(**INLINE)
    assert row["x"].count("[") == 200


def test_a_stray_cell_adds_one_column(tmp_path):
    book = pytest.importorskip("openpyxl").Workbook()
    book.active.append(["a", "b"])
    book.active.append([1, 2])
    book.active["XFD2"] = "stray"
    book.save(tmp_path / "a.xlsx")
    rows = read(tmp_path / "a.xlsx").collect(**INLINE)
    assert list(rows) == [{"a": 1, "b": 2, "column16383": "stray"}]


def test_a_long_cell_is_not_compared_with_patterns(monkeypatch):
    monkeypatch.setattr(spellings, "re", None)
    assert not spellings.PATTERNS[0].fits("x" * 100_000)


class Files(BaseHTTPRequestHandler):
    """Serves `/MANNER/NAME`. Only the server with `pair` demands a login."""

    def do_GET(self):
        _, manner, name = self.path.split("/")
        server = self.server
        login = self.headers["Authorization"]
        server.logins.add(login)
        if server.pair and login != f"Basic {base64.b64encode(server.pair).decode()}":
            return self.answer(401)
        if manner in ("here", "away"):
            port = (server if manner == "here" else server.other).server_port
            return self.answer(302, Location=f"http://127.0.0.1:{port}/plain/{name}")
        if name not in server.files:
            return self.answer(404)
        data, headers = server.files[name], {}
        ignores = "ignoring" in manner and next(server.turns)
        if manner == "gzip" or (ignores and "gzip" in manner):
            data, headers = gzip.compress(data, mtime=0), {"Content-Encoding": "gzip"}
        if ignores or not self.headers["Range"]:
            return self.answer(200, data, **headers)
        first, last = map(int, self.headers["Range"].removeprefix("bytes=").split("-"))
        part = data[first : last + 1][: 500 if manner == "short" else None]
        headers["Content-Range"] = f"bytes {first}-{first + len(part) - 1}/{len(data)}"
        return self.answer(206, part, **headers)

    def answer(self, status, body=b"", **headers):
        self.send_response(status)
        for name, value in {"ETag": '"one"', "Content-Length": len(body), **headers}.items():
            self.send_header(name, str(value))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass


@pytest.fixture
def peer(addresses):
    return addresses[0]


@pytest.fixture
def site(monkeypatch):
    monkeypatch.setenv("no_proxy", "*")
    table = io.BytesIO()
    parquet.write_table(pa.table({"id": range(100)}), table)
    files = {
        "a.parquet": table.getvalue(),
        "a.csv": b"id\n1\n2\n",
        "bad.csv": b"a,b\n1,2\n1,2,3\n1,2\n",
        "bad.parquet": b"PAR1 and more",
    }
    servers = [ThreadingHTTPServer(("127.0.0.1", 0), Files) for _ in range(2)]
    threads = [threading.Thread(target=each.serve_forever, args=[0.01]) for each in servers]
    for server, thread, pair in zip(
        servers, threads, ["ada:dummy@päss".encode(), b""], strict=True
    ):
        vars(server).update(files=files, logins=set(), pair=pair, other=servers[1])
        server.turns = itertools.cycle([False, True])
        server.url = f"http://{LOGIN}127.0.0.1:{server.server_port}"
        thread.start()
    yield servers[0]
    for server, thread in zip(servers, threads, strict=True):
        server.shutdown()
        server.server_close()
        thread.join()


@pytest.mark.ci("away")
@pytest.mark.parametrize("manner", ["here", "away", "ignoring", "ignoring-gzip", "gzip", "short"])
def test_a_sound_file_is_read_and_its_login_stays_with_its_server(peer, site, manner):
    rows = read(f"{site.url}/{manner}/a.parquet", peer=peer)
    assert list(rows.collect()["id"]) == list(range(100))
    assert site.other.logins == ({None} if manner == "away" else set())


@pytest.mark.filterwarnings("ignore:.*bad record")
def test_a_bad_record_shows_no_password(peer, site):
    rows = read(f"{site.url}/plain/bad.csv", peer=peer).collect(max_bad_records=1)
    (record,) = rows.jobs[0].bad_records()
    assert record.file.startswith("http://***@127.0.0.1")


@pytest.mark.ci
def test_a_login_is_sent_once_with_the_bytes_of_its_url(peer, site):
    site.pair = site.pair.decode().encode("latin-1")
    with pytest.raises(PeerdiscoError, match="401"):
        read(f"{site.url}/plain/a.csv", peer=peer).count()
    assert len(site.logins) == 1
    assert read(f"{site.url.replace('%C3%A4', '%E4')}/plain/a.csv", peer=peer).count() == 2


@pytest.mark.ci("a.csv-cluster")
@pytest.mark.parametrize("runner", ["cluster", "inline"])
@pytest.mark.parametrize("name", ["a.csv", "bad.csv", "bad.parquet", "missing.parquet"])
def test_no_error_shows_a_password(peer, site, name, runner):
    options = INLINE if runner == "inline" else {"retries": 0}
    with pytest.raises(Exception, match=r"127\.0\.0\.1|division") as raised:
        read(f"{site.url}/plain/{name}", peer=peer).map(lambda _: 1 / 0).collect(**options)
    assert "dummy" not in "".join(traceback.format_exception(raised.value)) + repr(raised.value)
