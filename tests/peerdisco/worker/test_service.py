"""One frame in, frames out: progress, packs, and nonsense."""

import gc

import pytest

from peerdisco.spec.messages.task_messages import ErrorKind, Failed
from peerdisco.worker.loading import PACKS_MAX
from peerdisco.worker.messages import Completed, InputKind, LocalInput, decode_response

pytestmark = pytest.mark.ci


def entries(entry, params):
    yield entry, 1


def test_an_undecodable_request_is_answered_with_a_failure(bench):
    [frame] = bench.service.handle(b"nonsense")
    response = decode_response(frame)
    assert isinstance(response, Completed)
    assert isinstance(response.outcome, Failed)
    assert response.outcome.error.kind is ErrorKind.NODE


def test_progress_comes_now_and_then_and_only_grows(bench):
    outcome = bench.map({"map": entries}, bench.text("x\n" * 600_000))
    assert 2 <= len(bench.progress) <= 10
    assert 0 < bench.progress[1].records_in <= outcome.records_in == 600_000
    assert bench.progress == sorted(bench.progress, key=lambda frame: frame.records_out)


@pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning")
def test_an_input_that_its_reader_still_holds_ends_no_worker(bench):
    def holding(fd, size, url):
        view = fd.getbuffer()
        yield bytes(view)

    def raising(entry, params):
        raise ValueError(entry)

    text = LocalInput("raw://a", InputKind.TEXT, text="a")
    outcome = bench.fail("map", {"map": raising, "map_reader": holding}, text)
    assert outcome.error.message == "ValueError: b'a'"
    gc.collect()  # the file complains of its view now, and not in another test


def test_a_lone_surrogate_in_an_error_message_is_escaped(bench):
    """It has no UTF-8, so it is spelt out."""

    def raising(line, params):
        raise ValueError("bad \ud83d")

    error = bench.fail("map", {"map": raising}, bench.text("a\n")).error
    assert error.message == "ValueError: bad \\ud83d"
    assert "ValueError: bad \\ud83d" in error.traceback


def test_every_task_gets_fresh_globals(bench):
    """Otherwise results would depend on which worker gets which task."""

    def remembering():
        seen: list[str] = []

        def remember(line, params):
            seen.append(line)
            yield len(seen), 1

        return remember

    def run(name):
        request = bench.request(name, "map", [bench.text("x\n")], final=True)
        return [key for key, _ in bench.records(bench.run(request))]

    pack = bench.pack({"map": remembering()})
    assert [[1], [1]] == [run(pack), run(pack)]
    for _ in range(PACKS_MAX):
        run(bench.pack({"map": entries}))
    assert [1] == run(pack)


def test_a_pack_is_read_once_while_it_is_in_use(bench):
    pack = bench.pack({"map": entries})
    requests = [bench.request(pack, "map", [bench.text("x\n")], final=True) for _ in range(2)]
    assert [("x\n", 1)] == bench.records(bench.run(requests[0]))
    (bench.root / pack).unlink()
    assert [("x\n", 1)] == bench.records(bench.run(requests[1]))


def test_a_file_that_is_not_a_job_pack_is_refused(bench):
    (bench.root / "text-as-pack").write_text("to be or not to be")
    outcome = bench.run(bench.request("text-as-pack", "map", []))
    assert (ErrorKind.USER, "not a job pack") == (outcome.error.kind, outcome.error.message)


def test_functions_that_cannot_be_loaded_here_are_explained(bench):
    class Elsewhere:
        def __reduce__(self):
            return __import__, ("module_only_on_the_client",)

    outcome = bench.run(bench.request(bench.pack({"map": Elsewhere()}), "map", []))
    assert outcome.error.kind is ErrorKind.WORKER_LOST, "another node may have the module"
    assert "No module named 'module_only_on_the_client'" in outcome.error.message
    assert "must also be installed on the nodes" in outcome.error.message


def test_another_pythons_pack_is_left_to_other_nodes(bench):
    data = (bench.root / bench.pack({"map": entries})).read_bytes()
    from peerdisco.jobpack import PYTHON

    (bench.root / "foreign").write_bytes(data.replace(PYTHON.encode(), b"3.99"))
    outcome = bench.run(bench.request("foreign", "map", []))
    assert outcome.error.kind is ErrorKind.NODE
    assert "3.99" in outcome.error.message


def test_cpu_seconds_are_reported_by_the_injected_clock(bench):
    from peerdisco.worker.local_files import LocalFiles
    from peerdisco.worker.service import Service

    ticks = iter([10.0, 12.5])
    bench.service = Service(LocalFiles(bench.root), cpu_clock=lambda: next(ticks))
    assert bench.map({"map": entries}, bench.text("a\n")).cpu_s == 2.5
