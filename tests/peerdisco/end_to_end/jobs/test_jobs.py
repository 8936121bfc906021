"""The features of `Job`, on three real nodes."""

import http.server
import sys
import threading
import time
from collections.abc import Callable
from contextlib import contextmanager

import pytest

from peerdisco import DDFS, Job, NotFound, jobpack, result_iterator
from peerdisco.client import Cluster
from peerdisco.demo.nodes import DaemonProcess
from peerdisco.messages import JobSpec
from peerdisco.spec.messages.stage_messages import Grouping, StageSpec

Connect = Callable[[DaemonProcess], Cluster]
TEXT = "the cat and the dog\nand the bird\n" * 50
COUNTS = {"the": 150, "cat": 50, "and": 100, "dog": 50, "bird": 50}
WAIT_S = 60


def words(line, params):
    for word in line.split():
        yield word, 1


def count(records, params):
    from peerdisco.util import kvgroup

    for word, ones in kvgroup(sorted(records)):
        yield word, sum(ones)


def results(job):
    return list(result_iterator(job.wait(timeout=WAIT_S)))


@pytest.fixture
def text(tmp_path):
    (tmp_path / "text").write_text(TEXT)
    return tmp_path / "text"


@contextmanager
def web_server(content):
    """Serves one document over plain HTTP."""

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            self.send_response(200)
            self.send_header("Content-Length", str(len(content)))
            self.end_headers()
            self.wfile.write(content)

        def log_message(self, *_):
            pass

    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        thread = threading.Thread(target=server.serve_forever)
        thread.start()
        try:
            yield f"http://127.0.0.1:{server.server_port}/text"
        finally:
            server.shutdown()
            thread.join()


def test_inputs_may_be_files_tags_and_urls(cluster, text):
    DDFS(cluster).chunk("places:text", [str(text)])
    with web_server(TEXT.encode()) as url:
        for source in (
            str(text),
            text,
            "places:text",
            "tag://places:text",
            f"file://{text}",
            url,
            [f"file://{text}.gone", f"file://{text}"],
        ):
            job = Job("places", cluster).run(input=[source], map=words, reduce=count, partitions=2)
            assert COUNTS == dict(results(job)), source
        raw = Job("raw", cluster).run(input=["raw://the cat", "raw://the"], map=words, reduce=count)
        assert {"the": 2, "cat": 1} == dict(results(raw))


class WordLengths(Job):
    """Functions and settings as attributes of the class, some as methods."""

    partitions = 3
    params: dict[str, int] = {"least": 4}  # noqa: RUF012 - as users write it
    factor = 10

    def map(self, line, params):
        for word in line.split():
            if len(word) >= params["least"]:
                yield len(word), self.factor

    @staticmethod
    def combiner(key, value, buffer, done, params):
        if done:
            return iter(buffer.items())
        buffer[key] = buffer.get(key, 0) + value
        return None

    @staticmethod
    def partition(key, partitions, params):
        return key % partitions

    @staticmethod
    def reduce(records, out, params):
        totals: dict[int, int] = {}
        for key, value in records:
            totals[key] = totals.get(key, 0) + value
        for key, value in totals.items():
            out.add(key, value)


def test_a_subclass_defines_functions_and_settings(cluster):
    job = WordLengths(peer=cluster).run(input=["raw://one three seven", "raw://eleven"])
    assert job.name.startswith("WordLengths@")
    assert {5: 20, 6: 10} == dict(results(job))
    stages = {stage.name: stage.done for stage in job.status().stages}
    assert {"map": 2, "reduce": 2} == stages


def whole(file, size, url, params):
    yield len(file.read()), url


def test_a_map_reader_gets_complete_files(cluster, tmp_path):
    (tmp_path / "binary").write_bytes(bytes(range(256)) * 4096)
    job = Job("whole", cluster).run(
        input=[str(tmp_path / "binary")], map=lambda entry, params: [entry], map_reader=whole
    )
    assert [(1 << 20, f"{tmp_path}/binary")] == results(job)


def test_sort_params_and_init_functions_work_together(cluster):
    def start(_, params):
        params["seen"] = 100

    def number(line, params):
        for word in line.split():
            params["seen"] += 1
            yield word, params["seen"]

    job = Job("sorted", cluster).run(
        input=["raw://c a b"],
        map=number,
        map_init=start,
        reduce=lambda records, params: records,
        sort=True,
        params={},
    )
    assert [("a", 102), ("b", 103), ("c", 101)] == results(job)


def test_closures_lambdas_and_prints_work(cluster):
    factor = 7

    def loud(line, params):
        print("a line on standard output", line)
        print("and one on standard error", file=sys.stderr)
        yield line, factor

    job = Job("loud", cluster).run(input=["raw://x"], map=loud)
    assert [("x", 7)] == results(job)
    lazy = Job("lazy", cluster).run(input=["raw://x"], map=lambda line, _: [(line, factor)])
    assert [("x", 7)] == results(lazy)


def test_a_job_without_inputs_ends_at_once(cluster):
    with pytest.warns(UserWarning, match="no input"):
        job = Job("empty", cluster).run(input=[], map=words, reduce=count)
    assert [] == results(job)
    assert [] == results(Job("empty", cluster).run(input=job.wait(), map=words, reduce=count))


def test_results_are_read_through_any_node(three, text, connect_to):
    job = Job("anywhere", connect_to(three[0])).run(
        input=[str(text)], map=words, reduce=count, partitions=4
    )
    for node in reversed(three):
        elsewhere = Job(job.name, connect_to(node))
        assert COUNTS == dict(results(elsewhere))
        assert "ready" == elsewhere.results()[0]


def test_progress_is_shown_until_the_end(cluster, capsys):
    job = Job("shown", cluster).run(input=["raw://x"], map=words)
    job.wait(show=True, timeout=WAIT_S)
    captured = capsys.readouterr()
    assert "ready" in (captured.out + captured.err).lower()
    told = [text for _, (_, _, text) in job.events()]
    assert any("READY" in line for line in told)


def test_a_submission_repeated_at_another_node_is_one_job(three, connect_to):
    spec = JobSpec(
        name="twice@1:2:3",
        owner="somebody",
        stages=(StageSpec("map", Grouping.SPLIT),),
        inputs=(("raw://x",),),
        partitions=1,
        python=jobpack.PYTHON,
        submitted_at=time.time(),
        save_results=False,
    )
    pack = jobpack.build(spec, {"map": words})
    assert {"twice@1:2:3"} == {connect_to(node).submit(pack) for node in three}
    assert [("x", 1)] == results(Job("twice@1:2:3", connect_to(three[2])))
    everywhere = [job.name for job in connect_to(three[1]).all_jobs("twice")]
    assert ["twice@1:2:3"] == everywhere
    told = [text for _, (_, _, text) in Job("twice@1:2:3", connect_to(three[1])).events()]
    assert 1 == sum("assigned" in line for line in told)


def test_purge_deletes_a_job_with_its_inputs_and_results(three, text, connect_to):
    cluster = connect_to(three[0])
    done = Job("purged", cluster).run(input=[str(text)], map=words, reduce=count, save=True)
    done.wait(timeout=WAIT_S)
    files = DDFS(cluster)
    assert files.exists(f"disco:input:{done.name}")
    assert files.exists(f"disco:results:{done.name}")
    Job(done.name, connect_to(three[1])).purge()
    assert [f"disco:results:{done.name}"] == [name for name in files.list() if done.name in name]
    assert COUNTS == dict(result_iterator([f"tag://disco:results:{done.name}"], peer=cluster))
    with pytest.raises(NotFound):
        Job(done.name, connect_to(three[2])).status()


def test_purge_deletes_blobs_unless_another_tag_refers_to_them(three, text, connect_to):
    cluster = connect_to(three[0])
    words_of_its_own = "unlike any other text\n" + text.read_text()
    (text.parent / "own.txt").write_text(words_of_its_own)
    job = Job("bytes", cluster).run(
        input=[str(text.parent / "own.txt")], map=words, reduce=count, partitions=2
    )
    results = job.wait(timeout=WAIT_S)
    files = DDFS(cluster)
    inputs = [url for replicas in files.urls(f"disco:input:{job.name}") for url in replicas]
    kept, lost = (url.removeprefix("blob:") for (url,) in results)
    files.tag("kept:results", [f"blob:{kept}"])
    job.purge()
    elsewhere = connect_to(three[1])
    for blob in (lost, *(url.removeprefix("blob:") for url in inputs)):
        with pytest.raises(NotFound), elsewhere.open_blob(blob) as file:
            file.read()
    with elsewhere.open_blob(kept) as file:
        assert file.read()


def test_the_command_line_runs_a_program_with_a_module_beside_it(three, text, peerdisco):
    (text.parent / "beside_it.py").write_text("def cut(line):\n    return line.upper().split()\n")
    (text.parent / "program.py").write_text(
        "import beside_it\n\n"
        "def map(line, params):\n"
        "    for word in beside_it.cut(line):\n"
        "        yield word, 1\n\n"
        "def reduce(iter, params):\n"
        "    from peerdisco.util import kvgroup\n"
        "    for word, ones in kvgroup(sorted(iter)):\n"
        "        yield word, sum(ones)\n"
    )
    program, peer = str(text.parent / "program.py"), three[0].http
    name = peerdisco.json("job", "submit", program, str(text), "--partitions", "2", peer=peer)[
        "name"
    ]
    assert name.startswith("program@")
    urls = peerdisco.json("job", "wait", name, peer=three[1].http)
    assert 2 == len(urls)
    assert urls == peerdisco.json("job", "results", name, peer=three[2].http)
    lines = peerdisco("job", "results", name, "--records", peer=peer).stdout.splitlines()
    assert {f"{word.upper()}\t{number}" for word, number in COUNTS.items()} == set(lines)
    shown = peerdisco.json("job", "show", name, peer=peer)
    assert ("ready", name) == (shown["state"], shown["name"])
    assert name in [job["name"] for job in peerdisco.json("job", "list", peer=peer)]
    assert "ready" in peerdisco("job", "show", name, peer=peer).stdout
    assert {"purged": name} == peerdisco.json("job", "purge", name, peer=peer)
    assert name not in peerdisco("job", "list", peer=three[1].http).stdout
