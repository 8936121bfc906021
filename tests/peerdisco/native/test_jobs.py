"""A job on a real node has the usual result without the compiled loops."""

from peerdisco import Job, native, result_iterator
from peerdisco.demo.nodes import DaemonProcess
from tests.peerdisco.end_to_end.conftest import client


def words(line, params):
    from peerdisco.native import missing

    for word in line.split():
        yield word, 1
    yield missing, 0


def count(records, params):
    from peerdisco.util import kvgroup

    for word, ones in kvgroup(sorted(records)):
        yield word, sum(ones)


def test_a_job_runs_without_the_module(tmp_path, monkeypatch):
    monkeypatch.setenv(native.SWITCH, "no")
    (tmp_path / "text").write_text("the cat\nthe dog\n" * 500)
    node = DaemonProcess(tmp_path, "one", ())
    try:
        node.start(None)
        node.wait_ready()
        job = Job("words", client(node)).run(
            input=[str(tmp_path / "text")], map=words, reduce=count
        )
        counts = dict(result_iterator(job.wait(timeout=60)))
    finally:
        node.stop()
    assert {"the": 1000, "cat": 500, "dog": 500, "PEERDISCO_NATIVE=no turns it off": 0} == counts
