"""`examples/search.py` follows its guide from a crawl to the search page, and ranks like FTS5."""

import random
import re
import runpy
import sqlite3
import subprocess
import sys
import threading
import time
import urllib.error
import urllib.request
from contextlib import closing
from functools import partial
from html.parser import HTMLParser
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import quote

import pytest

import peerdisco
from peerdisco.host.free_ports import free_ports
from tests.examples.code_blocks import blocks

pytestmark = pytest.mark.ci
pytest.importorskip("duckdb")
pytest.importorskip("selectolax")
pytest.importorskip("w3lib")

ROOT = Path(__file__).parents[2]
PROGRAM = ROOT / "examples/search.py"
GUIDE = (ROOT / "docs/search-engine.md").read_text(encoding="utf-8")
WAIT_S = 60
TITLE = "<script>alert(1)</script>"


@pytest.fixture(scope="module")
def example():
    return runpy.run_path(str(PROGRAM))


@pytest.fixture
def site(tmp_path):
    """Yields a folder, and a function that crawls it with the guide's command."""
    folder = tmp_path / "site"
    folder.mkdir()
    handler = partial(SimpleHTTPRequestHandler, directory=folder)
    with ThreadingHTTPServer(("127.0.0.1", 0), handler) as server:
        threading.Thread(target=server.serve_forever, args=[0.01]).start()
        script = blocks(GUIDE.partition("## Crawl")[2].partition("\n## ")[0], "sh")
        address = f"--no-proxy http://127.0.0.1:{server.server_port}/"
        script, count = re.subn(r"https://\S+", address, script)
        assert count == 1
        yield folder, partial(subprocess.run, script, shell=True, cwd=tmp_path, check=False)
        server.shutdown()


def write_site(folder, pages):
    links = "".join(f'<a href="{name}"></a>' for name in pages)
    for name, content in {"index.html": links, **pages}.items():
        (folder / name).write_bytes(content.encode() if isinstance(content, str) else content)


def test_the_manual_is_indexed_by_default(run):
    expected = {
        path.name
        for path in (ROOT / "docs").glob("*.md")
        if re.search(r"\bsecondary\W+sort\b", path.read_text(encoding="utf-8"), re.IGNORECASE)
    }
    assert "jobs.md" in expected
    assert expected == set(re.findall(r"([\w-]+\.md) ", run(PROGRAM)))


@pytest.mark.parametrize(
    ("kind", "content", "words"),
    [
        ("text/html", b"<p>a</p><script>b</script><style>c</style>d<!-- e -->", "a d"),
        ("TEXT/HTML; Charset=ISO-8859-1", "Caf\xe9 &amp; t&eacute;".encode("latin-1"), "café té"),
        ("text/html", '<META CHARSET="koi8-r">Чай'.encode("koi8-r"), "чай"),
        ("text/html; charset=unknown", "Straße".encode(), "strasse"),
        ("text/html", b"<meta charset=idna>tea", "tea"),
        ("text/html", b"Write charset=utf-16", "write charset utf 16"),
        ("text/html", "<p>Tea".encode("utf-16"), "tea"),
        ("text/html", "हिन्दी Cafe\u0301 tea&shy;pot".encode(), "हिन्दी café teapot"),
        ("text/html", b"a <![wrong[ b ]]> c", "a c"),
        ("text/html", b"<a b='>' c=\">\">d</a> 1 < 2 <iframe><p>e</iframe>f <!-->g", "d 1 2 f g"),
        ("text/html; charset=iso-8859-1", "œuvre".encode("cp1252"), "œuvre"),
        ("text/html; charset=Shift_JIS", "髙橋".encode("cp932"), "髙橋"),
        ("text/html; charset=gb2312", "朱镕基".encode("gbk"), "朱镕基"),
        ("text/html; charset=euc-kr", "똠방".encode("cp949"), "똠방"),
        ("text/html; charset=windows-874", "ชา".encode("cp874"), "ชา"),
        ("text/html; charset=iso-8859-8-i", "תה".encode("iso8859-8"), "תה"),
        ("text/html", "thé café".encode("cp1252"), "thé café"),
        ("text/html; charset=latin1", "thé".encode("utf-8-sig"), "thé"),
        ("text/html; charset=none", "<meta charset=x-cp1251>Чай".encode("cp1251"), "чай"),
        ("text/html", b"<meta charset=utf-16>tea", "tea"),
        ("text/plain", b"<script> is a tag", "script is a tag"),
        ("image/png", b"a", ""),
        (None, b"a", ""),
    ],
)
def test_only_visible_text_is_indexed(example, kind, content, words):
    record = {"url": "u", "date": 1, "type": "response", "status": 200}
    record |= {"content_type": kind, "payload": content}
    assert [("u", (1, "", words))] == list(example["extract_text"](record, None))


@pytest.mark.parametrize(
    "odd", ["<a ", "<!--", "<script ", "<title ", '<a b="', "= ", "&#1", "1", "\u0301\u0323"]
)
def test_an_odd_page_does_not_stall_the_index(example, odd):
    """Quadratic work on one of these pages would exceed the test's timeout."""
    record = {"url": "u", "date": 1, "type": "response", "status": 200}
    record |= {"content_type": "text/html; charset=punycode"}
    record |= {"payload": f"tea &#{odd * 500_000}".encode()}
    [(_, (_, _, words))] = example["extract_text"](record, None)
    assert words.startswith("tea")


def test_a_capture_without_a_date_is_the_oldest(example, monkeypatch):
    captures = [("u", (date, "", f"text {date}")) for date in (None, 2, None, 1)]
    keep_newest = example["keep_newest"]
    monkeypatch.setitem(keep_newest.__globals__, "increment_counter", lambda *_: None)
    assert list(keep_newest(captures, None)) == [("u", ("", "text 2"))]


def test_the_title_is_plain_text(example):
    record = {"content_type": "text/html", "payload": b"<title> a &lt;\n&#xd800;</title>"}
    assert example["Page"](record).title == "a < \ufffd"  # Parquet cannot store a lone surrogate.


def test_a_pattern_that_the_shell_expanded_does_not_index_only_its_first_file(run, site):
    folder, crawl = site
    write_site(folder, {"tea.html": "tea"})
    crawl()
    archives = sorted(folder.parent.glob("crawl/*.warc.gz"))
    with pytest.raises(AssertionError, match="put the pattern after --crawl in quotes"):
        run(PROGRAM, "--index", "expanded", "--crawl", *archives, "tea")
    assert "tea.html" in run(PROGRAM, "--index", "expanded", "--crawl", "crawl/*.warc.gz", "tea")


def test_a_crawl_is_searched_like_fts5_and_updated(example, run, site, environment, tmp_path):
    folder, crawl = site
    rng = random.Random(1)
    vocabulary = [f"w{number}" for number in range(40)]
    texts = {
        f"{number}.html": " ".join(rng.choices(vocabulary, range(1, 41), k=rng.randint(3, 40)))
        for number in range(30)
    }
    write_site(folder, {**texts, "0.html": "outdated", "removed.html": "outdated"})
    crawl()
    time.sleep(1.1)  # The dates in the archives are whole seconds.
    write_site(folder, {**texts, "removed.html": ""})
    (folder / "removed.html").unlink()
    crawl()
    arguments = ("--crawl", "crawl/*.warc.gz", "--index", "tag://fts5")
    assert run(PROGRAM, *arguments, "outdated") == "0 pages\n"

    index = peerdisco.Lookup("tag://fts5", key="word", peer=environment["PEERDISCO"])
    matches = 0
    with closing(sqlite3.connect(":memory:")) as database:
        database.execute("create virtual table t using fts5(text)")
        database.executemany("insert into t(rowid, text) values (?, ?)", enumerate(texts.values()))
        for _ in range(60):
            words = " ".join(rng.sample(vocabulary[20:], 2))
            for query in (words, f'"{words}"'):
                rows = database.execute("select rowid, -bm25(t) from t where t match ?", [query])
                expected = {f"{number}.html": score for number, score in rows}
                found = {Path(url).name: score for score, url, _ in example["search"](index, query)}
                # FTS5 scores a phrase as a single term, and the example adds its words' scores.
                assert expected.keys() == found.keys()
                assert query != words or expected == pytest.approx(found)
                matches += len(found) * (query != words)
    assert matches > 10


def test_the_page_shows_text_as_text_and_follows_the_index(run, site, environment):
    folder, crawl = site
    escaped_title = TITLE.replace("<", "&lt;")
    write_site(folder, {"tea.html": f"<title>{escaped_title}</title>Green tea"})
    crawl()
    index = partial(run, PROGRAM, "--crawl", "crawl/*.warc.gz", "--index", "tag://page")
    index()
    (port,) = free_ports("127.0.0.1", 1)
    command = [sys.executable, PROGRAM, "--index", "tag://page", "--serve", str(port)]
    with subprocess.Popen(command, env=environment) as server:
        try:
            page = Page(port, f'tea "{TITLE}"')
            assert {"1 pages", TITLE} <= set(page.texts)
            assert "script" not in page.tags
            assert "0 pages" in Page(port, "cocoa").texts
            write_site(folder, {"cocoa.html": "Cocoa"})
            crawl()
            index()
            assert "1 pages" in Page(port, "cocoa").texts
        finally:
            server.terminate()


class Page(HTMLParser):
    """The tags and the texts of the results page, once the server has started."""

    def __init__(self, port, query):
        super().__init__()
        self.tags, self.texts = [], []
        deadline = time.monotonic() + WAIT_S
        while not self.tags:
            try:
                with urllib.request.urlopen(f"http://127.0.0.1:{port}/?q={quote(query)}") as reply:
                    self.feed(reply.read().decode())
            except urllib.error.URLError:
                assert time.monotonic() < deadline
                time.sleep(0.1)

    def handle_starttag(self, tag, attrs):
        self.tags.append(tag)

    def handle_data(self, data):
        self.texts.append(data)
