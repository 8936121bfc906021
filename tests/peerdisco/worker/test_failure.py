"""How a task fails: whose fault, where, at which record, and that the worker goes on."""

import functools
import io
import json
import subprocess
import sys
import tarfile
from pathlib import Path

import pytest

from peerdisco import messages
from peerdisco.dataflow.values.trust import loads_untrusted
from peerdisco.functions import csv_reader, json_reader
from peerdisco.spec import disk_space
from peerdisco.spec.messages.task_messages import ErrorKind
from peerdisco.worker.failure import as_data, explain
from peerdisco.worker.messages import InputKind, LocalInput

pytestmark = pytest.mark.ci


def entries(entry, params):
    yield entry, 1


def parse(line, params):
    yield json.loads(line), 1


def test_a_raising_map_is_shown_with_its_own_frames_its_input_and_its_record(bench):
    inputs = [bench.text("1\n2\n", "good"), bench.text("1\n2\n3\nnot json\n5\n", "bad")]
    error = bench.fail("map", {"map": parse}, *inputs).error
    assert (ErrorKind.USER, "blob:bad", 3) == (error.kind, error.input, error.record)
    assert error.message.startswith("json.decoder.JSONDecodeError: Expecting value")
    lines = error.traceback.splitlines()
    assert lines[0] == "Traceback (most recent call last):"
    assert f'File "{__file__}", line' in lines[1]
    assert "in parse" in lines[1]
    assert lines[-1] == "  (worker under test: map task 3)"
    assert "worker/tasks.py" not in error.traceback


def test_a_package_with_a_similar_path_prefix_counts_as_user_code():
    file = f"{Path(messages.__file__).parent}_jobs/fetch.py"
    with pytest.raises(ConnectionResetError) as raised:
        exec(compile("raise ConnectionResetError", file, "exec"))
    error = explain(raised.value, url="", record=0, place="")
    assert error.kind is ErrorKind.USER
    assert file in error.traceback


def failing_loop(records, params):
    password = "not to be shown"
    for word, count in records:
        yield word, count / (word != "b") / len(password)


def logged(function):
    @functools.wraps(function)
    def wrapper(*arguments):
        return function(*arguments)

    return wrapper


class Parser:
    def __call__(self, line, params, base=10):
        yield int(line, base), 1


@pytest.mark.parametrize(
    "function",
    [parse, logged(parse), Parser(), Parser().__call__, functools.partial(Parser(), base=8)],
)
def test_a_failed_map_shows_its_record(bench, function):
    error = bench.fail("map", {"map": function}, bench.text("1\n2\nthird\n4\n")).error
    assert "  (record: line = 'third\\n')" in error.traceback.splitlines()


def test_a_failed_reduce_shows_the_variables_of_its_loop_and_no_others(bench):
    mapped = bench.map({"map": lambda line, params: [(line[0], 7)]}, bench.text("a\nb\n"))
    error = bench.fail("reduce", {"reduce": failing_loop}, *bench.segments(mapped, 0)).error
    assert "  (record: word = 'b', count = 7)" in error.traceback.splitlines()


def test_a_large_record_is_shortened(bench):
    error = bench.fail("map", {"map": parse}, bench.text("x" * 100_000)).error
    assert "(record: line = 'xxx" in error.traceback
    assert len(error.traceback) < 3000


def test_causes_are_shown_too_and_also_without_our_frames(bench):
    def wrapping(line, params):
        try:
            yield int(line), 1
        except ValueError as error:
            raise RuntimeError("bad line") from error

    error = bench.fail("map", {"map": wrapping}, bench.text("x\n")).error
    assert "ValueError: invalid literal" in error.traceback
    assert "direct cause" in error.traceback
    assert error.message == "RuntimeError: bad line"


def test_a_raising_reduce_names_the_record_it_had_reached(bench):
    mapped = bench.map({"map": entries}, bench.text("a\nb\nc\n"), partitions=0)

    def stumble(records, params):
        next(records)
        next(records)
        raise LookupError("no")

    [segment] = bench.segments(mapped, 0)
    error = bench.fail("reduce", {"reduce": stumble}, segment).error
    assert (segment.url, 1) == (error.input, error.record)


@pytest.mark.parametrize(
    ("function", "message"),
    [
        (lambda line, params: [("a", 1, 2)], r"a record must be a pair"),
        (lambda line, params: None, "is not iterable; map and reduce must return or yield pairs"),
        (lambda line, params: next(iter(())), r"map raised StopIteration"),
        (lambda line, params: [("a", 1)], "partition function returned None for the key 'a'"),
        (lambda line: [], r"takes 1 positional argument"),
        (lambda line, params: sys.exit("bye"), r"SystemExit: bye"),
    ],
)
def test_wrong_functions_are_the_users_fault(bench, function, message):
    functions = {"map": function, "partition": lambda key, partitions, params: None}
    error = bench.fail("map", functions, bench.text("a\nb\n")).error
    assert error.kind is ErrorKind.USER
    assert message in error.message


@pytest.mark.parametrize(
    ("stage", "function", "hint"),
    [
        ("map", lambda line, params: (line, 1), "`yield key, value`"),
        ("reduce", lambda records, params: ("total", 1), "`yield key, value`"),
        ("map", lambda _, line: [(word, 1) for word in line.split()], "takes (line, params)"),
        ("map", lambda offset, text: [(json.loads(text), 1)], "takes (line, params)"),
        ("reduce", lambda word, counts: [(word, sum(counts))], "kvgroup(sorted(records))"),
        ("reduce", lambda word, ones, context: sum(ones), "takes (records, params)"),
    ],
)
def test_errors_from_other_habits_show_the_right_form(bench, stage, function, hint):
    assert hint in bench.fail(stage, {stage: function}, bench.text("a\n")).error.message


def test_a_function_of_the_right_form_gets_no_hint_about_its_signature(bench):
    error = bench.fail("map", {"map": lambda _, params: params.limit}, bench.text("a\n")).error
    assert error.message.endswith("has no attribute 'limit'")


class Throttled(Exception):
    """What a program's own client of some server raises."""


@pytest.mark.parametrize(
    ("error", "is_transient"),
    [
        (ConnectionRefusedError("no server"), True),
        (TimeoutError(), True),
        (OSError(28, "No space left on device"), True),
        (Throttled(), True),
        (FileNotFoundError(2, "No such file"), False),
        (PermissionError(13, "Permission denied"), False),
        (io.UnsupportedOperation("not writable"), False),
        (ValueError("poison"), False),
    ],
    ids=lambda value: type(value).__name__,
)
def test_system_errors_and_retry_on_errors_are_transient(bench, error, is_transient):
    def raising(line, params):
        raise error

    functions = {"map": raising, "retry_on": (Throttled,)}
    failed = bench.fail("map", functions, bench.text("a")).error
    assert (ErrorKind.USER, is_transient) == (failed.kind, failed.is_transient)


def test_an_input_in_the_wrong_format_is_not_read_again(bench):
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w") as archive:
        archive.addfile(tarfile.TarInfo("words"))
    for functions, text, message in (
        ({"map_reader": json_reader}, "{a}\n", "blob:text, line 1: not valid JSON"),
        ({"map_reader": csv_reader}, "a,b\n1\n", "blob:text, line 2: the row has 1 fields"),
        ({}, packed.getvalue(), "blob:text: it is a tar archive"),
    ):
        error = bench.fail("map", {"map": entries, **functions}, bench.text(text)).error
        assert error.message.startswith(message)
        assert (ErrorKind.USER, False, "") == (error.kind, error.is_transient, error.traceback)


def test_the_worker_goes_on_after_a_failure(bench):
    bench.fail("map", {"map": parse}, bench.text("x"))
    assert bench.map({"map": entries}, bench.text("x")).records_in == 1


def test_an_input_that_is_gone_is_an_input_error(bench):
    gone = LocalInput("file:///no/such", InputKind.LINES, "/no/such/file")
    error = bench.fail("map", {"map": entries}, gone).error
    assert (ErrorKind.INPUT, "file:///no/such") == (error.kind, error.input)
    assert error.message == "cannot open file:///no/such: No such file or directory"


def test_a_full_disk_is_the_nodes_fault_also_while_it_copies_an_input(bench, monkeypatch):
    monkeypatch.setattr(disk_space, "margin_of", lambda total: 2 * total)
    functions = {"map": entries, "schemes": {"db": lambda url: io.BytesIO(b"a")}}
    error = bench.fail("map", functions, LocalInput("db://row", InputKind.LINES)).error
    assert (ErrorKind.NODE, True) == (error.kind, "No space left" in error.message)


def test_a_damaged_segment_is_an_input_error_also_inside_the_users_reduce(bench):
    mapped = bench.map({"map": entries}, bench.text("a\nb\n"), partitions=0)
    path = bench.root / mapped.outputs[0].url
    path.write_bytes(path.read_bytes()[:-5])
    [segment] = bench.segments(mapped, 0)
    error = bench.fail("reduce", {"reduce": lambda records, params: sorted(records)}, segment).error
    assert (ErrorKind.INPUT, segment.url) == (error.kind, error.input)
    assert "truncated" in error.message


def test_a_users_own_missing_file_is_the_users_fault(bench):
    def opening(line, params):
        with open("/no/such/file") as file:
            return file.readlines()

    error = bench.fail("map", {"map": opening}, bench.text("a")).error
    assert error.kind is ErrorKind.USER


def test_a_directory_that_cannot_be_written_is_the_nodes_fault(bench):
    (bench.root / "blocked").write_text("a file where a directory should be")
    request = bench.request(bench.pack({"map": entries}), "map", [bench.text("a\n")])
    from msgspec.structs import replace

    outcome = bench.run(replace(request, output_directory="blocked/out"))
    assert outcome.error.kind is ErrorKind.NODE


class Mute(Exception):
    """Has no text."""

    def __str__(self):
        raise ValueError


@pytest.mark.parametrize(
    ("error", "message"),
    [
        (Mute(), f"{__name__}.Mute"),
        (ValueError("price is negative\nsee the manual"), "ValueError: price is negative"),
        (KeyError("x"), "KeyError: 'x'"),
        (RuntimeError(), "RuntimeError"),
        (subprocess.CalledProcessError(3, "ls"), "subprocess.CalledProcessError: Command 'ls'"),
    ],
)
def test_an_error_keeps_its_type_and_its_first_line(bench, error, message):
    def raising(line, params):
        raise error

    assert bench.fail("map", {"map": raising}, bench.text("a")).error.message.startswith(message)


def test_a_memory_error_is_reported_as_out_of_memory_and_blamed_on_the_node(bench):
    def greedy(line, params):
        raise MemoryError("Unable to allocate 8 TiB")

    error = bench.fail("map", {"map": greedy}, bench.text("a")).error
    assert (ErrorKind.NODE, True) == (error.kind, error.out_of_memory)
    assert error.message.startswith("the task ran out of memory")
    assert "in greedy" in error.traceback


def test_an_unpicklable_record_is_reported_without_a_traceback(bench):
    function = lambda line, params: [(line, (letter for letter in line))]  # noqa: E731 - two words
    error = bench.fail("map", {"map": function}, bench.text("a\n")).error
    assert "its value cannot be pickled" in error.message
    assert error.traceback == ""


def test_a_stage_without_its_function_is_explained(bench):
    error = bench.fail("reduce", {"map": entries}).error
    assert error.message == "the job has a reduce stage, but no reduce function"
    assert "neither map nor reduce" in bench.fail("shuffle", {"map": entries}).error.message


class Endless:
    """Pickles as a list that is very long."""

    pickled = 0

    def __reduce__(self):
        return list, (), None, self._items()

    def _items(self):
        for number in range(1_000_000):
            Endless.pickled = number
            yield number


def test_a_huge_exception_attribute_is_dropped_without_being_fully_pickled():
    """A copy of a large table would end the task for its memory, in place of the user's error."""
    error = ValueError("bad table")
    error.table = Endless()
    assert loads_untrusted(as_data(error))[2:] == (("bad table",), {})
    assert Endless.pickled < 100_000
