"""Each program in `examples/` prints the right result for the data that it makes."""

import csv
import gzip
import re
import runpy
import socket
import subprocess
import sys
import time
from base64 import b64encode
from collections import Counter, defaultdict
from math import dist
from pathlib import Path

import pytest

from peerdisco.host.free_ports import free_ports
from tests.peerdisco.end_to_end.conftest import wait_until
from tests.provider import NGINX, provider

EXAMPLES = Path(__file__).parents[2] / "examples"


def parts_of(name):
    """The functions and constants of an example, which does not run."""
    return runpy.run_path(str(EXAMPLES / name))


@pytest.mark.ci
def test_every_example_is_tested():
    """But "embeddings.py" downloads a model. "nightly_report.py" and "search.py" have own files."""
    source = Path(__file__).read_text()
    assert [] == [path.name for path in EXAMPLES.glob("*.py") if f'"{path.name}"' not in source]


def test_wordcount(run, tmp_path):
    (tmp_path / "text").write_text("the cat and the dog\n")
    assert "and 1\ncat 1\ndog 1\nthe 2\n" == run(EXAMPLES / "wordcount.py", "text")


def test_wordcount_ends_quietly_if_its_reader_stops(run, tmp_path):
    (tmp_path / "text").write_text(" ".join(map(str, range(50_000))))
    script = 'set -o pipefail; "$@" 2>errors | head -n 1'
    command = ["bash", "-c", script, "bash", sys.executable, str(EXAMPLES / "wordcount.py"), "text"]
    assert run("-c", f"import subprocess; subprocess.run({command}, check=True)") == "0 1\n"
    assert "Error" not in (tmp_path / "errors").read_text()


def test_sweep(run):
    example = parts_of("sweep.py")
    expected = []
    for drag in example["DRAGS"]:
        metres, angle = max((example["distance"](drag, one), one) for one in example["ANGLES"])
        expected.append(f"drag {drag}: {metres:.1f} m at {angle} degrees")
    assert expected == run(EXAMPLES / "sweep.py").splitlines()
    assert expected[0].endswith("45 degrees")


@pytest.mark.ci
def test_each_program_in_the_readme_prints_its_last_comment(run):
    pytest.importorskip("duckdb")
    readme = (EXAMPLES.parent / "README.md").read_text(encoding="utf-8")
    programs = re.findall(r"^```python\n(.*?)^```", readme, re.DOTALL | re.MULTILINE)
    assert 3 == len(programs)
    for program in programs:
        assert program.rpartition("# ")[2] == run("-", stdin=program)


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_append(simulate_program):
    pytest.importorskip("duckdb")
    report = simulate_program(EXAMPLES / "append.py")
    assert ("same", {"tag://example:orders": 3}) == (report.verdict, report.tables)


def test_join(run, tmp_path):
    pytest.importorskip("duckdb")
    example = parts_of("join.py")
    example["make_orders"](tmp_path / "orders.csv", 10_000)
    sales = Counter()
    with (tmp_path / "orders.csv").open() as file:
        for order in csv.DictReader(file):
            country, product = example["COUNTRIES"][order["customer"]], order["product"]
            sales[country, product] += int(order["pieces"]) * example["PRICES"][product]
    printed = run(EXAMPLES / "join.py")
    header, *rows = map(str.split, printed.splitlines())
    assert ["Japan", "Norway", "Switzerland"] == [country for country, *_ in rows]
    for country, *amounts in rows:
        assert [sales[country, product] for product in header] == [*map(int, amounts)]


def test_log_analytics(run):
    pytest.importorskip("duckdb")
    printed = run(EXAMPLES / "log_analytics.py").splitlines()
    assert printed[0] == "Requests: 19980. Skipped lines: 20."
    assert printed[-1].split()[::2] == ["2026-05-04T14", "/pay"]


def test_log_analytics_escapes_control_characters(run, tmp_path):
    pytest.importorskip("duckdb")
    (tmp_path / "log").write_text('::1 - - [04/May/2026:00:00:00 +0000] "GET /\x1b[2J" 200 5\n')
    assert r"/\x1b[2J" in run(EXAMPLES / "log_analytics.py", "log")


@pytest.mark.ci
def test_log_analytics_does_not_count_a_virtual_host_as_a_client(run, tmp_path):
    pytest.importorskip("duckdb")
    starts = ["192.0.2.1 - -", "192.0.2.2 - a user", "::1 name -", "a.example.net - -"]
    lines = [
        f'{host}{start} [04/May/2026:00:00:00 +0000] "GET /{len(host)} HTTP/1.1" 200 5\n'
        for host in ("", "example.org ", "example.org:443 ")
        for start in starts
    ]
    (tmp_path / "log").write_text("".join(lines))
    rows = run(EXAMPLES / "log_analytics.py", "log").splitlines()[4:7]
    assert [row.split()[:2] for row in rows] == [["4", "4"]] * 3


@pytest.mark.skipif(NGINX is None, reason="needs nginx")
def test_log_analytics_reads_a_damaged_log_of_nginx(run, tmp_path):
    pytest.importorskip("duckdb")
    (port,) = free_ports("127.0.0.1", 1)
    folders = ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
    (tmp_path / "conf").write_text(f"""
        daemon off; master_process off; pid pid; events {{}}
        http {{ access_log access.log; {" ".join(f"{name}_temp_path .;" for name in folders)}
            server {{ listen 127.0.0.1:{port};
                location / {{ return 200 hello; }} location /pay {{ return 503 no; }} }} }}
    """)
    odd = b'User-Agent: "a" \\ \xff\r\nAuthorization: Basic %b\r\n' % b64encode(b"a user:")
    paths = (b"/?q=1", b"/", b"/", b"/pay", b"/pay")
    requests = [b"GET %b HTTP/1.0\r\n%b\r\n" % (path, odd) for path in paths]
    access_log = tmp_path / "access.log"
    with subprocess.Popen([NGINX, "-p", tmp_path, "-c", "conf", "-e", "errors"]) as server:
        try:
            while not (tmp_path / "pid").exists():
                assert server.poll() is None, (tmp_path / "errors").read_text()
                time.sleep(0.02)
            for request in (*requests, b"\x16\x03\x01\r\n"):  # The last one starts TLS.
                with socket.create_connection(("127.0.0.1", port)) as connection:
                    connection.sendall(request)
                    while connection.recv(4096):
                        pass
            # nginx logs a malformed request only after the client has closed the connection.
            wait_until(lambda: access_log.read_bytes().count(b"\n") == 6, "all is logged")
        finally:
            server.terminate()
    log = access_log.read_bytes()
    line = log.splitlines()[0]
    damaged = [line[:size] + rest for size in (30, 60, len(line) - 3) for rest in (b"", line)]
    damaged += [bytes(9) + b"\xff", re.sub(rb"\[\d\d", b"[32", line)]
    (tmp_path / "access.log.1.gz").write_bytes(gzip.compress(b"\n".join([*damaged, log])))
    first, *rows = run(EXAMPLES / "log_analytics.py", "access.log*").splitlines()
    assert first == f"Requests: 12. Skipped lines: {len(damaged)}."
    root, pay, nameless = map(str.split, rows[3:6])
    assert (root, pay) == (["6", "1", "30", "0", "0", "/"], ["4", "1", "8", "0", "4", "/pay"])
    assert nameless[3:] == ["2", "0", "-"]


def test_spam_filter(run):
    pytest.importorskip("duckdb")
    _, *rows = map(str.split, run(EXAMPLES / "spam_filter.py").splitlines())
    assert 1000 == sum(int(count) for *_, count in rows)
    assert sum(int(count) for label, predicted, count in rows if label == predicted) > 900


def test_spam_filter_reads_a_corpus_with_another_encoding_and_unnamed_columns(run, tmp_path):
    pytest.importorskip("duckdb")
    text = 'v1,v2,,,\r\nham,"See you, José",,,\r\nspam,Win £100,now,,\r\n'
    (tmp_path / "sms.csv").write_bytes(text.encode("latin-1"))
    arguments = (EXAMPLES / "spam_filter.py", "sms.csv", "--encoding", "latin-1")
    with pytest.raises(AssertionError, match=r"no column 'label'\. Choose among \['v1', 'v2'"):
        run(*arguments)
    printed = run(*arguments, "--label", "v1", "--text", "v2")
    assert printed.splitlines()[1:] == ["ham\tham\t1", "spam\tspam\t1"]


def test_spam_filter_predicts_what_scikit_learn_predicts(run, tmp_path):
    pd = pytest.importorskip("pandas")
    bayes = pytest.importorskip("sklearn.naive_bayes")
    words = pytest.importorskip("sklearn.feature_extraction.text").CountVectorizer()
    # The folder of each paragraph of the manual is hard to predict, so small errors would show.
    paragraphs = [
        (page.parent.name if len(text) % 7 else "other", text)
        for page in sorted((EXAMPLES.parent / "docs").rglob("*.md"))
        for text in page.read_text(encoding="utf-8").split("\n\n")
    ]
    paragraphs += [("docs", ""), ("docs", "İstanbul STRAẞE, 東京 a_b")] * 3
    table = pd.DataFrame(paragraphs, columns=["Kind of text", "body"])
    known, new = table[::3], table[1::3][["body"]].reset_index(names="id")
    known.to_csv(tmp_path / "known.csv", index=False)
    new.to_json(tmp_path / "new.jsonl", orient="records", lines=True)
    options = ("--label", "Kind of text", "--text", "body", "--output", "out.parquet")
    run(EXAMPLES / "spam_filter.py", "known.csv", "new.jsonl", *options)
    model = bayes.MultinomialNB().fit(words.fit_transform(known["body"]), known["Kind of text"])
    expected = list(model.predict(words.transform(new["body"])))
    assert (
        list(pd.read_parquet(tmp_path / "out.parquet").sort_values("id")["predicted"]) == expected
    )
    assert len(set(expected)) > 1


def test_images(run):
    copies = parts_of("images.py")["COPIES"]
    printed = [line.split()[1:] for line in run(EXAMPLES / "images.py").splitlines()]
    expected = [sorted(f"scene{scene}-{copy}.pgm" for copy in copies) for scene in range(6)]
    assert expected == sorted(printed)


def test_pagerank(run, tmp_path):
    example = parts_of("pagerank.py")
    example["make_web"](tmp_path / "web")
    lines = map(str.split, (tmp_path / "web").read_text().splitlines())
    web = {page: links for page, *links in lines}
    ranks = dict.fromkeys(web, 1 / len(web))
    for _ in range(example["ROUNDS"]):
        following = defaultdict(lambda: 0.15 / len(web))
        for page, links in web.items():
            for link in links:
                following[link] += 0.85 * ranks[page] / len(links)
        ranks = {page: following[page] for page in web}
    best = sorted(ranks, key=ranks.get, reverse=True)[:5]
    assert [[page, f"{ranks[page]:.2%}"] for page in best] == [
        line.split() for line in run(EXAMPLES / "pagerank.py").splitlines()
    ]


def test_kmeans(run):
    printed = run(EXAMPLES / "kmeans.py")
    groups = re.findall(r"(\d+) points around \((.*), (.*)\)", printed)
    assert 3000 == sum(int(size) for size, _, _ in groups)
    for place in parts_of("kmeans.py")["PLACES"]:
        assert any(dist(place, (float(x), float(y))) < 0.3 for _, x, y in groups)


def test_labels(run, tmp_path):
    pytest.importorskip("openai")
    with provider() as server:
        settings = f'base_url="{server.url}", api_key="none", max_retries'
        source = (EXAMPLES / "labels.py").read_text().replace("max_retries", settings)
        (tmp_path / "labels.py").write_text(source)
        counts = "{'negative': 10, 'positive': 10}\n"
        assert f"{counts}calls: 20, remembered: 0\n" == run("labels.py", "model")
        assert f"{counts}calls: 0, remembered: 20\n" == run("labels.py", "model")
        assert 20 == len(server.calls)
