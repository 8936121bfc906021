"""What the functions of a classic job get, and what becomes of what they yield."""

import bz2
import gzip
import lzma
import tracemalloc
from collections import Counter
from compression import zstd

import pytest

from peerdisco.dataflow import default_partition
from peerdisco.dataflow.records import chain_reader
from peerdisco.functions import make_range_partition
from peerdisco.spec.messages.task_messages import ErrorKind
from peerdisco.util import kvgroup
from peerdisco.worker.messages import InputKind, LocalInput

pytestmark = pytest.mark.ci

TEXT = "".join(f"the quick {number % 7} fox {number}\n" for number in range(3000))


def entries(entry, params):
    yield entry, 1


def words(line, params):
    for word in line.split():
        yield word, 1


def total(records, params):
    for word, counts in kvgroup(sorted(records)):
        yield word, sum(counts)


def test_the_seed_program_counts_words_exactly(bench):
    half = TEXT.index("\n", len(TEXT) // 2) + 1
    pieces = [bench.text(TEXT[:half], "one"), bench.text(TEXT[half:], "two")]
    functions = {"map": words, "reduce": total}
    mapped = [bench.map(functions, piece, partitions=3) for piece in pieces]
    counts: dict[str, int] = {}
    for label in range(3):
        segments = [one for outcome in mapped for one in bench.segments(outcome, label)]
        reduced = bench.reduce(functions, *segments, label=label, final=True)
        assert [label] == [output.label for output in reduced.outputs]
        counts.update(bench.records(reduced))
    assert Counter(TEXT.split()) == counts
    assert sum(outcome.records_in for outcome in mapped) == 3000
    assert sum(outcome.records_out for outcome in mapped) == 15000


def test_a_map_gets_lines_that_all_end_with_a_newline(bench):
    lines = bench.text("one\ntwo\r\n\nlast")
    outcome = bench.map({"map": entries}, lines, final=True)
    assert ["one\n", "two\n", "\n", "last\n"] == [entry for entry, _ in bench.records(outcome)]


@pytest.mark.parametrize("compress", [gzip.compress, bz2.compress, lzma.compress, zstd.compress])
def test_compressed_text_is_decompressed_and_truncation_is_an_input_error(bench, compress):
    """Regression: compressed text from a web server came as lines of garbage."""
    data = compress(b"one\ntwo\n" * 1000)
    outcome = bench.map({"map": entries}, bench.text(data), final=True)
    assert [("one\n", 1), ("two\n", 1)] * 1000 == bench.records(outcome)
    request = bench.request(bench.pack({"map": entries}), "map", [bench.text(data[:-12])])
    failed = bench.run(request)
    assert (failed.error.kind, failed.error.input) == (ErrorKind.INPUT, "blob:text")


def test_a_raw_input_is_one_entry_without_a_newline(bench):
    raw = LocalInput("raw://a%20b", InputKind.TEXT, text="a b")
    assert [("a b", 1)] == bench.records(bench.map({"map": entries}, raw, final=True))


def test_a_map_reader_decides_what_an_entry_is(bench):
    def reader(fd, size, url, params):
        yield from (params["tag"], size, url, *gzip.decompress(fd.read()).split())

    data = gzip.compress(b"x y")
    functions = {"map": entries, "map_reader": reader, "params": {"tag": "t"}}
    outcome = bench.map(functions, bench.text(data), final=True)
    expected = ["t", len(data), "blob:text", b"x", b"y"]
    assert expected == [entry for entry, _ in bench.records(outcome)]


def test_a_map_reader_with_three_arguments_gets_no_params(bench):
    functions = {"map": entries, "map_reader": lambda fd, size, url: fd.read().split(b",")}
    outcome = bench.map(functions, bench.text("a,b"), final=True)
    assert [b"a", b"b"] == [entry for entry, _ in bench.records(outcome)]


@pytest.mark.parametrize("reader", [None, chain_reader])
def test_results_of_another_job_are_read_as_records(bench, reader):
    first = bench.map({"map": words}, bench.text("a b"), final=True)
    result = LocalInput("blob:result", InputKind.LINES, first.outputs[0].url)
    functions = {"map": entries} | ({"map_reader": reader} if reader else {})
    outcome = bench.map(functions, result, final=True)
    assert [(("a", 1), 1), (("b", 1), 1)] == bench.records(outcome)


def test_map_init_may_skip_a_header_and_prepare_params(bench):
    def skip_header(lines, params):
        params["header"] = next(lines).strip()

    def tagged(line, params):
        yield params["header"], line.strip()

    functions = {"map": tagged, "map_init": skip_header, "params": {}}
    outcome = bench.map(functions, bench.text("name\nada\n"), final=True)
    assert [("name", "ada")] == bench.records(outcome)


def test_every_task_gets_its_own_copy_of_params(bench):
    def note(line, params):
        params.append(line)
        yield len(params), 1

    pack = bench.pack({"map": note, "params": []})
    for _ in range(2):
        outcome = bench.run(bench.request(pack, "map", [bench.text("x\n")], final=True))
        assert [(1, 1)] == bench.records(outcome)


def test_a_combiner_sees_partitioned_records(bench):
    def combine(key, value, buffer, done, params):
        if done:
            return buffer.items()
        buffer[key] = buffer.get(key, 0) + value
        return None

    outcome = bench.map({"map": words, "combiner": combine}, bench.text(TEXT), partitions=2)
    assert Counter(TEXT.split()) == dict(bench.records(outcome))
    for output in outcome.outputs:
        assert {output.label} == {default_partition(key, 2) for key, _ in bench.read(output)}


def test_a_partition_function_places_keys(bench):
    functions = {"map": words, "partition": lambda key, partitions, params: len(key)}
    outcome = bench.map(functions, bench.text("a bb cc\n"), partitions=9)
    assert [(1, 1), (2, 2)] == [(output.label, output.records) for output in outcome.outputs]


def test_a_map_may_return_a_list_or_nothing_at_all(bench):
    functions = {"map": lambda line, params: [(line, 1)] if "a" in line else ()}
    assert [("a\n", 1)] == bench.records(
        bench.map(functions, bench.text("a\nb\n"), final=True, partitions=0)
    )


def test_small_memory_spills_and_loses_nothing(bench):
    outcome = bench.map({"map": words}, bench.text(TEXT), partitions=2, memory=10_000)
    assert Counter(TEXT.split()) == Counter(key for key, _ in bench.records(outcome))
    segments = [one for label in range(2) for one in bench.segments(outcome, label)]
    functions = {"reduce": lambda records, params: records, "sort": True}
    ordered = bench.records(bench.reduce(functions, *segments, memory=10_000, final=True))
    assert sorted(key for key in TEXT.split()) == [key for key, _ in ordered]


@pytest.mark.parametrize("stage", ["map", "reduce"])
def test_large_records_do_not_pile_up_beyond_the_memory_limit(bench, stage):
    """Also when a small one comes first."""

    def large(entry, params):
        yield "small", b""
        for number in range(300):
            yield number, bytes(256 << 10)

    def write(records, out, params):
        for record in large(records, params):
            out.add(*record)

    run = {"map": bench.map, "reduce": bench.reduce}[stage]
    tracemalloc.start()
    try:
        outcome = run({"map": large, "reduce": write}, bench.text("x\n"), memory=4 << 20)
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert outcome.records_out == 301
    assert peak < 32 << 20


def test_sort_brings_equal_keys_together_without_sorting_in_the_reduce(bench):
    mapped = bench.map({"map": words}, bench.text("b a b\nc a\n"))

    def count(records, params):
        return ((key, sum(values)) for key, values in kvgroup(records))

    reduced = bench.reduce({"reduce": count, "sort": True}, *bench.segments(mapped, 0))
    assert [("a", 2), ("b", 2), ("c", 1)] == bench.records(reduced)
    assert (5, 3) == (reduced.records_in, reduced.records_out)


def test_a_reduce_with_three_arguments_writes_through_out(bench):
    def write(records, out, params):
        for key, value in records:
            out.add(key, value * params)

    mapped = bench.map({"map": words}, bench.text(TEXT))
    reduced = bench.reduce({"reduce": write, "params": 2}, *bench.segments(mapped, 0))
    assert reduced.records_in == reduced.records_out == 15000
    assert {2} == {value for _, value in bench.records(reduced)}


def test_records_are_stored_as_they_were_when_they_were_yielded(bench):
    """Also when the function goes on with the list that it has yielded."""

    def growing(line, params):
        seen: list[str] = []
        for word in line.split():
            seen.append(word)
            yield "seen", seen
            yield word, (1, seen)

    def groups(records, out, params):
        group: list[str] = []
        for key, _ in records:
            group.append(key)
            out.add(len(group), group)
        group.clear()

    def combine(key, value, buffer, done, params):
        if done:
            return None
        params.append(key)
        return [("keys", params)]

    text = bench.text("a b\n")
    mapped = bench.map({"map": growing}, text, final=True)
    assert bench.records(mapped) == [
        ("seen", ["a"]),
        ("a", (1, ["a"])),
        ("seen", ["a", "b"]),
        ("b", (1, ["a", "b"])),
    ]
    mapped = bench.map({"map": words}, text)
    reduced = bench.reduce({"reduce": groups, "sort": True}, *bench.segments(mapped, 0))
    assert [(1, ["a"]), (2, ["a", "b"])] == bench.records(reduced)
    combined = bench.map({"map": words, "combiner": combine, "params": []}, text)
    assert [("keys", ["a"]), ("keys", ["a", "b"])] == bench.records(combined)


def test_reduce_init_comes_first(bench):
    mapped = bench.map({"map": words}, bench.text("a b\n"))
    functions = {
        "reduce": lambda records, params: records,
        "reduce_init": lambda records, params: next(records),
    }
    reduced = bench.reduce(functions, *bench.segments(mapped, 0))
    assert reduced.outputs[0].records == 1


def test_a_reduce_of_nothing_still_runs(bench):
    functions = {"reduce": lambda records, params: [("count", len(list(records)))]}
    assert [("count", 0)] == bench.records(bench.reduce(functions))


def test_final_outputs_keep_the_order_in_which_they_were_yielded(bench):
    outcome = bench.map({"map": words}, bench.text("b a b\n"), final=True)
    assert ["b", "a", "b"] == [key for key, _ in bench.records(outcome)]


def pairs_of_text(fd, size, url):
    return (tuple(line.decode().split()) for line in fd)


@pytest.mark.parametrize("sort", [False, True])
def test_a_first_stage_reduce_reads_what_its_reader_yields(bench, sort):
    functions = {
        "reduce": lambda records, params: records,
        "reduce_reader": pairs_of_text,
        "sort": sort,
    }
    outcome = bench.reduce(functions, bench.text("b 1\na 2\n"), final=True)
    expected = [("a", "2"), ("b", "1")] if sort else [("b", "1"), ("a", "2")]
    assert expected == bench.records(outcome)


def test_a_reader_is_for_inputs_and_never_sees_the_records_between_stages(bench):
    mapped = bench.map({"map": words}, bench.text("a b\n"))
    functions = {"reduce": total, "reduce_reader": pairs_of_text}
    reduced = bench.reduce(functions, *bench.segments(mapped, 0), final=True)
    assert [("a", 1), ("b", 1)] == bench.records(reduced)


def test_a_first_stage_reduce_without_a_reader_gets_lines(bench):
    functions = {"reduce": lambda lines, params: [("lines", len(list(lines)))]}
    assert [("lines", 2)] == bench.records(bench.reduce(functions, bench.text("a\nb\n")))
    error = bench.fail("reduce", functions | {"sort": True}, bench.text("a\nb\n")).error
    assert "must be a pair" in error.message


def changing(*_):
    order = {"address": {}}
    for order["address"]["number"] in range(5):
        yield "order", order


def adding_what_changes(records, out, params):
    for key, value in changing():
        out.add(key, value)


def combining_what_changes(key, value, buffer, done, params):
    return changing() if done else None


@pytest.mark.parametrize(
    ("stage", "functions"),
    [
        ("map", {"map": changing}),
        ("map", {"map": words, "combiner": combining_what_changes}),
        ("reduce", {"reduce": changing}),
        ("reduce", {"reduce": adding_what_changes}),
        ("reduce", {"reduce": lambda pairs, _: pairs, "reduce_reader": changing, "sort": True}),
    ],
)
def test_a_record_is_snapshotted_when_yielded(bench, stage, functions):
    records = bench.records(getattr(bench, stage)(functions, bench.text("a\n")))
    assert [0, 1, 2, 3, 4] == sorted(order["address"]["number"] for _, order in records)


@pytest.mark.parametrize("key", [float, lambda text: ("a", float(text))])
@pytest.mark.parametrize(("text", "warnings"), [("1\n2\n", 0), ("1\nnan\n", 1)])
def test_a_reduce_is_warned_of_nan_among_its_keys(bench, key, text, warnings):
    mapped = bench.map({"map": lambda line, params: [(key(line), 1)]}, bench.text(text))
    reduced = bench.reduce({"reduce": lambda pairs, _: sorted(pairs)}, *bench.segments(mapped, 0))
    assert warnings == sum("NaN" in warning for warning in reduced.warnings)


def test_a_range_partition_puts_nan_last():
    partition = make_range_partition(0, 9)
    assert [0, 1, 2, 2] == [partition(float(key), 3, None) for key in ("-inf", 4, "inf", "nan")]


class Anonymous:
    """Equals only itself."""


def test_keys_without_eq_are_refused(bench):
    def functions(key):
        return {"map": lambda line, params: [(key, 1)], "reduce": lambda pairs, _: pairs}

    for key in (Anonymous(), ("a", Anonymous())):
        failed = bench.fail("map", functions(key), bench.text("a\n"))
        assert "Anonymous have no __eq__" in failed.error.message
    bench.map(functions(("a", None, int)), bench.text("a\n"))
