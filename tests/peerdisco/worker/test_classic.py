"""What Disco's classic worker gave to the functions of a job beside their input."""

import gzip
import io
from functools import partial

import pytest

from peerdisco.dataflow import read_records
from peerdisco.dataflow.disco_stream import DiscoWriter
from peerdisco.functions import (
    Params,
    Task,
    chain_reader,
    gzip_line_reader,
    gzip_reader,
    make_range_partition,
    nop_map,
    nop_reduce,
    plain_output_stream,
    put,
    re_reader,
    sum_combiner,
    sum_reduce,
    task_input_stream,
    task_output_stream,
    this_inputs,
    this_name,
    this_partition,
)

pytestmark = pytest.mark.ci

TEXT = "the cat and the dog\n" * 3
COUNTS = {"the": 6, "cat": 3, "and": 3, "dog": 3}


def words(line, params):
    for word in line.split():
        yield word, 1


def entries(entry, params):
    yield entry, 1


def keys(bench, outcome):
    return [key for key, _ in bench.records(outcome)]


def test_the_builtin_worker_functions_count_words(bench):
    functions = {"map": words, "combiner": sum_combiner, "reduce": sum_reduce}
    mapped = bench.map(functions, bench.text(TEXT))
    assert COUNTS == dict(bench.records(mapped))
    segments = bench.segments(mapped, 0) * 2
    reduced = bench.reduce(functions, *segments)
    assert {word: 2 * count for word, count in COUNTS.items()} == dict(bench.records(reduced))
    passed = bench.reduce({"reduce": nop_reduce}, *segments)
    assert 8 == passed.records_out
    pairs = {"map": nop_map, "map_reader": chain_reader}
    assert COUNTS == dict(bench.records(bench.map(pairs, segments[0])))


def test_functions_can_set_attributes_on_the_default_params(bench):
    def init(lines, params):
        params.header = next(lines)

    def tagged(line, params):
        yield params.header, line

    outcome = bench.map({"map": tagged, "map_init": init}, bench.text("h\na\n"))
    assert [("h\n", "a\n")] == bench.records(outcome)
    assert not Params()
    assert Params(n=1).n == 1


@pytest.mark.parametrize(
    ("streams", "expected"),
    [
        ((task_input_stream,), ["a 1\n", "b 2\n"]),
        ((task_input_stream, gzip_reader), ["a 1\n", "b 2\n"]),
        ((task_input_stream, gzip_line_reader), ["a 1\n", "b 2\n"]),
        (partial(re_reader, r"(\w) (\d)\n"), [("a", "1"), ("b", "2")]),
        (partial(re_reader, rb"(\w) (\d)\n"), [(b"a", b"1"), (b"b", b"2")]),
        (lambda file, size, url: (file.read().split(), 0, url), [b"a", b"1", b"b", b"2"]),
    ],
)
def test_input_streams_make_entries_of_a_file(bench, streams, expected):
    chain = streams if isinstance(streams, tuple) else (streams,)
    functions = {"map": entries, "map_input_stream": chain}
    for content in (b"a 1\nb 2\n", gzip.compress(b"a 1\nb 2\n")):
        assert expected == keys(bench, bench.map(functions, bench.text(content), final=True))


def test_an_input_stream_that_converts_nothing_leaves_discos_records_as_they_are(bench):
    file = io.BytesIO()
    writer = DiscoWriter(file)
    writer.write(("a", 1))
    writer.close()
    functions = {"map": entries, "map_input_stream": (lambda file, size, url: file,)}
    assert [("a", 1)] == keys(bench, bench.map(functions, bench.text(file.getvalue()), final=True))


def test_a_reader_follows_the_input_streams(bench):
    functions = {
        "map": entries,
        "map_input_stream": (task_input_stream, gzip_reader),
        "map_reader": lambda file, size, url, params: file.read().split(),
    }
    assert [b"a", b"b"] == keys(bench, bench.map(functions, bench.text("a b"), final=True))


class Upper:
    def __init__(self, stream):
        self.stream = stream

    def add(self, key, value):
        self.stream.write(f"{key.upper()} {value}\n".encode())

    def close(self):
        self.stream.close()


def test_output_streams_decide_what_a_segment_looks_like_and_the_reduce_reads_it(bench):
    functions = {
        "map": words,
        "map_output_stream": (task_output_stream, lambda stream, label, url: Upper(stream)),
        "partition": lambda key, partitions, params: ord(key) % partitions,
        "reduce": lambda lines, params: [(line, None) for line in lines],
    }
    mapped = bench.map(functions, bench.text("a b\n"), partitions=2, memory=1)
    texts = {(bench.root / output.url).read_text() for output in mapped.outputs}
    assert {"A 1\n", "B 1\n"} == texts
    assert [output.size for output in mapped.outputs] == [4, 4]
    segments = bench.segments(mapped, 0) + bench.segments(mapped, 1)
    assert {"A 1\n", "B 1\n"} == set(keys(bench, bench.reduce(functions, *segments)))


def test_a_plain_output_stream_writes_lengths_and_texts(bench):
    functions = {"map": words, "map_output_stream": (plain_output_stream,)}
    outcome = bench.map(functions, bench.text("word\n"))
    assert "4 word 1 1\n" == (bench.root / outcome.outputs[0].url).read_text()


def test_an_output_stream_without_add_gets_a_clear_error(bench):
    functions = {"map": words, "map_output_stream": (lambda stream, label, url: 7,)}
    assert "add(key, value)" in bench.fail("map", functions, bench.text("a\n")).error.message


def test_a_range_partition_keeps_the_order_of_keys():
    place = make_range_partition(0, 100)
    assert [0, 0, 1, 3, 3] == [place(key, 4, None) for key in (-5, 0, 25, 99.9, 100)]
    assert [1, 2] == [place(key, 4, None) for key in ("25", b"50")]


def about(line, params):
    yield this_name(), (Task.stage, Task.taskid, this_partition(), this_inputs())


def test_functions_may_ask_about_their_task(bench):
    assert [("job", ("map", 3, 0, ["blob:text"]))] == bench.records(
        bench.map({"map": about}, bench.text("x\n"))
    )


def keep(line, params):
    put("line", line.encode())
    return ()


def side_results(bench, outcome):
    with (bench.root / outcome.side_results.url).open("rb") as file:
        return dict(read_records(file))


def test_side_results_come_with_the_success_of_a_task(bench):
    outcome = bench.map({"map": keep}, bench.text("a\nb\n"))
    assert {"line": b"b\n"} == side_results(bench, outcome)
    assert ("line",) == outcome.side_results.keys
    assert bench.map({"map": words}, bench.text("a\n")).side_results is None


@pytest.mark.parametrize(("key", "value"), [("a/b", b""), ("", b""), ("a", "text"), (7, b"")])
def test_a_side_result_with_an_invalid_key_or_value_is_refused(bench, key, value):
    failed = bench.fail("map", {"map": lambda line, params: put(key, value)}, bench.text("a\n"))
    assert "invalid key" in failed.error.message or "must be bytes" in failed.error.message


def test_a_side_result_takes_the_place_of_the_one_before(bench):
    def repeat(line, params):
        put("state", bytes(20 << 20))
        return ()

    assert ("state",) == bench.map({"map": repeat}, bench.text("a\nb\n")).side_results.keys


def test_a_profile_is_a_side_result(bench):
    outcome = bench.map({"map": words, "profile": True}, bench.text(TEXT))
    assert ("profile-map-3",) == outcome.side_results.keys


def test_status_interval_prints_progress(bench, capsys):
    text = bench.text("x\n" * 5000)
    bench.map({"map": entries, "status_interval": 2000}, text)
    told = capsys.readouterr().out.splitlines()
    assert "Done: 5000 entries read, 5000 written" == told[-1]
    assert len(told) == 3
    bench.map({"map": entries}, text)
    assert "" == capsys.readouterr().out


def test_client_warnings_are_reported_in_the_task_outcome(bench):
    outcome = bench.map({"map": words, "warnings": ("sort has no effect",)}, bench.text("a\n"))
    assert ("sort has no effect",) == outcome.warnings
