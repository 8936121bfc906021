"""`max_bad_records`: what is skipped, how it is listed, and when the job fails after all."""

import csv
import gzip
import json
import pickle
import random
import sys
import traceback
from functools import partial
from types import SimpleNamespace

import pytest

from peerdisco import BadJob, Columns, Job, JobError, Stage, increment_counter, per_process
from peerdisco.functions import bad_records, csv_reader, json_reader, parquet_reader, put
from peerdisco.worker import local


def numbers(line, params):
    for word in line.split():
        yield int(word), 1


def whole(entry, params):
    yield 0, entry


@pytest.fixture
def inline(tmp_path):
    def run(content, name="data", **options):
        path = tmp_path / name
        path.write_bytes(content.encode() if isinstance(content, str) else content)
        options = {"map": numbers, "max_bad_records": 5000} | options
        return Job().run(runner="inline", input=[path], **options)

    return run


@pytest.fixture(params=["inline", "cluster"])
def anywhere(request):
    if request.param == "inline":
        return partial(Job().run, runner="inline")
    return Job(peer=request.getfixturevalue("cluster")).run


def test_output_of_a_skipped_bad_record_is_discarded(anywhere, tmp_path, capsys):
    (path := tmp_path / "text").write_text("1 2\n3 x\n4\n" + "5 " * 5000 + "y\n6\n")
    job = anywhere(input=[path], map=numbers, max_bad_records=2, map_init=lambda *_: put("k", b"v"))
    assert [1, 2, 4, 6] == [key for key, _ in job.result()]
    first, second = found = job.bad_records()
    assert (str(path), 2, "3 x") == (first.file, first.line, first.text)
    assert "ValueError: invalid literal for int() with base 10: 'x'" == first.error
    assert (4, 500, 2) == (second.line, len(second.text), found.total)
    assert {"k": b"v"} == {key: job.oob_get(key) for key in job.oob_list()}
    assert {} == job.counters()
    job.wait()
    assert 1 == capsys.readouterr().err.count("WARNING: the results lack 2 bad records")


@pytest.mark.ci
@pytest.mark.parametrize(
    ("limit", "more", "problem"),
    [
        (0.5, {}, ""),
        (1, {}, "at least 2, and max_bad_records is 1"),
        (0.49, {"temporary": True}, "2 of 4 in stage map are a share of 0.5"),
    ],
)
def test_the_limit_is_for_all_tasks_together(anywhere, limit, more, problem):
    given = [f"raw://{word}" for word in "xy12"]
    run = partial(anywhere, input=given, map=numbers, max_bad_records=limit, **more)
    if not problem:
        assert 2 == len(list(run().result()))
        return
    with pytest.raises(JobError, match=problem):
        run().result()


@pytest.mark.quick
@pytest.mark.parametrize("reader", [None, json_reader])
def test_a_task_that_exceeds_the_count_ends_the_job_at_once(anywhere, tmp_path, reader):
    (path := tmp_path / "text").write_text("x\n" * 100)
    options = {"map_reader": reader, "max_bad_records": 3, "max_failed_inputs": 0.9}
    with pytest.raises(JobError, match=r"(?s)at least 4, and.*line 2 of .*text: ") as caught:
        anywhere(input=[path, "raw:// "], map=numbers, **options).result()
    assert "max_bad_records is 3" in "".join(caught.value._render_traceback_())


def test_the_total_is_exact_beyond_the_list(anywhere, tmp_path):
    (path := tmp_path / "text").write_text("x\n1\n" * 1100)
    job = anywhere(input=["raw://y", path, "raw://z"], map=numbers, max_bad_records=0.6)
    job.wait()
    assert [0, *range(1, 1999, 2)] == [one.line for one in job.bad_records()]
    assert 1102 == job.bad_records().total == job.status().bad_records


@pytest.mark.ci
def test_json_lines_are_named_whether_the_reader_or_the_map_fails(inline):
    lines = [b'{"n": 1}', b"", b'{"n": ', b"{}", b'"\xff"', b"[" * 100_000, b'{"n": 2}'] * 3
    job = inline(
        gzip.compress(b"\n".join(lines)),
        "a.jsonl.gz",
        map_reader=json_reader,
        map=lambda row, params: [(row["n"], 0)],
        max_bad_records=12 / 18,  # the lines that do not parse are among the records, too
    )
    assert [1, 2] * 3 == [key for key, _ in job.result()]
    assert [n + at for n in (0, 7, 14) for at in (3, 4, 5, 6)] == [
        one.line for one in job.bad_records()
    ]
    assert ['{"n": ', "{}", '"\\xff"'] == [one.text for one in job.bad_records()[:3]]


@pytest.mark.parametrize("seed", range(10))
def test_a_bad_csv_row_costs_no_other(inline, seed):
    good = ["1,a", '2,"b\nc"', '3,"d,e"']
    bad = ["4", "5,f,g", '6,"never closed', '7,"h"i', '8,"j\nk",l', "x,fails in the map"]
    text, kept, lines = "n,word\n", [], []
    for row in ["0,z", *random.Random(seed).choices([*good * 3, *bad, ""], k=60)]:
        if row in bad:
            lines.append(text.count("\n") + 1)
        elif row:
            kept += [(int(n), word) for n, word in csv.reader([row])]
        text += row + "\n"
    job = inline(text, map_reader=csv_reader, map=lambda row, _: [(int(row["n"]), row["word"])])
    assert kept == list(job.result())
    assert lines == [one.line for one in job.bad_records()]


@pytest.mark.quick
def test_rows_that_two_stray_quotes_have_swallowed_count(inline):
    text = 'n,a,b\n1,a,b\n2,"a,b\n' + "3,a,b\n" * 50 + '4,a,5"\n5,a,b\n'
    job = inline(text, map_reader=csv_reader, map=whole)
    assert ["1", "5"] == [row["n"] for _, row in job.result()]
    assert [(3, 52)] == [(one.line, one.count) for one in job.bad_records()]


@pytest.mark.ci
def test_a_batch_counts_by_its_rows(inline):
    pa, parquet = pytest.importorskip("pyarrow"), pytest.importorskip("pyarrow.parquet")

    def copy(batch, params):
        yield Columns(batch)
        assert 777 not in batch["n"].to_pylist()

    table = pa.table({"n": range(1000), "m": range(1000)})
    parquet.write_table(table, sink := pa.BufferOutputStream(), row_group_size=250)
    reader = partial(parquet_reader, batch_rows=50)
    job = inline(sink.getvalue().to_pybytes(), map=copy, map_reader=reader, split_size="2K")
    assert [*range(750), *range(800, 1000)] == [key for key, _ in job.result()]
    assert [(751, 50)] == [(one.row, one.count) for one in job.bad_records()]
    assert 50 == job.bad_records().total


@pytest.mark.ci
@pytest.mark.parametrize("kind", [ConnectionError, KeyError, MemoryError, ModuleNotFoundError])
def test_errors_unrelated_to_the_record_are_not_skipped(inline, kind):
    def fail(line, params):
        raise kind

    with pytest.raises(kind):
        inline("1\n", map=fail, retry_on=[KeyError])


def wrapping(kind, cause):
    def call(line):
        try:
            raise cause
        except Exception as error:
            raise kind("wrapped") from error

    return call


def in_a_group(line):
    raise ExceptionGroup("grouped", [KeyError(), TimeoutError()])


@pytest.mark.quick
@pytest.mark.parametrize(
    ("call", "problem"),
    [
        (wrapping(RuntimeError, ConnectionResetError), "wrapped"),
        (in_a_group, "grouped"),
        (per_process(lambda: int("no model")), "no model"),
        (lambda line: [increment_counter(str(n)) for n in range(101)], "too many counters"),
        (lambda line: [put(str(n), b"") for n in range(1001)], "too many side results"),
    ],
)
def test_outage_setup_and_limit_errors_are_not_treated_as_bad_records(inline, call, problem):
    with pytest.raises(Exception, match=problem):
        inline("1\n", map=lambda line, _: call(line))


@pytest.mark.ci
@pytest.mark.parametrize("kinds", [(ValueError, ConnectionError), (ValueError, RuntimeError)])
def test_a_map_may_blame_the_record_for_another_error(inline, kinds):
    assert 1 == inline("1\n", map=lambda line, _: wrapping(*kinds)(line)).bad_records().total


@pytest.mark.quick
def test_a_damaged_file_in_a_record_is_no_transient_error(inline):
    assert 1 == inline("1\n", map=lambda line, _: gzip.decompress(b"no")).bad_records().total


@pytest.mark.ci
@pytest.mark.parametrize(
    ("options", "problem"),
    [
        ({"map": lambda line, params: None}, "not iterable"),
        ({"map": lambda line, params: iter([1] * 99)}, "must be a pair"),
        ({"map_reader": csv_reader}, "after a closing quote"),
        ({"map_reader": lambda fd, size, url: (json.loads(one) for one in fd)}, "Extra data"),
        ({"max_bad_records": 0}, "invalid literal"),
    ],
)
def test_mistakes_of_the_program_and_bad_headers_still_fail(inline, options, problem):
    with pytest.raises((TypeError, ValueError), match=problem):
        inline('"a"b,c\n', **options)


@pytest.mark.ci
def test_buffered_records_are_copied_when_yielded(inline):
    def growing(line, params):
        seen = []
        for word in line.split():
            seen.append(word)
            yield 0, seen

    assert [(0, ["a"]), (0, ["a", "b"])] == list(inline("a b", map=growing).result())


@pytest.mark.quick
def test_a_bad_record_whose_output_overflowed_the_buffer_cannot_be_skipped(inline, monkeypatch):
    monkeypatch.setattr(local, "MEMORY_BYTES_MAX", 50_000)
    assert 2000 == len(list(inline("1 " * 2000).result()))
    with pytest.raises(ValueError, match="cannot skip this record"):
        inline("1 " * 2000 + "x")


@pytest.mark.ci
def test_sampling_for_a_total_order_counts_nothing(anywhere):
    given = [f"raw://{word}" for word in "3x12"]
    job = anywhere(input=given, map=numbers, sort="total", partitions=2, max_bad_records=1)
    assert [1, 2, 3] == [key for key, _ in job.result()]
    assert (1, 1) == (len(job.bad_records()), job.bad_records().total)


@pytest.mark.quick
def test_any_stage_of_a_pipeline_may_set_records_aside(inline):
    def process(interface, state, label, records):
        for record in records:
            if record in (1, (2, 2)):
                bad_records.set_aside(KeyError("no"), record)
            else:
                interface.output(0).add(record, record)

    first = Stage("a", process=process, input_chain=[json_reader])
    pipeline = [("split", first), ("group_all", Stage("b", process=process))]
    found = inline("2\nx\n\n1\n3\n", map=None, pipeline=pipeline).bad_records()
    assert [("a", 2), ("a", 4), ("b", 0)] == [(one.stage, one.line) for one in found]
    assert "b task 0" == found[2].place
    with pytest.raises(KeyError):
        inline("1\n", map=None, pipeline=pipeline, max_bad_records=None)


@pytest.mark.ci
def test_reused_tasks_bring_their_bad_records_along(cluster):
    def run(**options):
        options = {"map": numbers, "max_bad_records": 5} | options
        job = Job("dirty", cluster).run(input=["raw://1", "raw://x"], **options)
        error = job.exception()
        return job, (type(error), job.status().stages[0].reused, len(job.bad_records()))

    fine = type(None)
    assert (fine, 0, 1) == run(cache=True)[1]
    assert (fine, 2, 1) == run(cache=True, max_bad_records=1)[1]
    assert (JobError, 2, 1) == run(cache=True, max_bad_records=0.1)[1]
    assert run(cache=True, max_bad_records=None)[1][0] is ValueError
    assert run(cache=True, retry_on=[ValueError], retries=0)[1][0] is ValueError
    failed, _ = run(max_bad_records=0.1)
    assert (fine, 2, 1) == run(resume=failed)[1]
    failed, _ = run(max_bad_records=0.1)
    assert (fine, 1, 0) == run(resume=failed, map=whole, max_bad_records=None)[1]
    assert (fine, 1, 0) == run(resume=failed, map=whole, max_bad_records=0.1)[1]
    assert (fine, 1, 0) == run(resume=failed, map=whole, max_bad_records=0.4)[1]
    assert (fine, 2, 1) == run(resume=failed, max_bad_records=0.5)[1]


@pytest.mark.quick
@pytest.mark.parametrize("limit", [-1, 1.0, True, "1%", float("nan"), 10**400])
def test_an_unclear_limit_is_refused(inline, limit):
    with pytest.raises(BadJob, match="an integer such as 100, or a fraction"):
        inline("", max_bad_records=limit)


def test_an_error_shows_the_users_frame_first_and_then_its_line(cluster, tmp_path, monkeypatch):
    (path := tmp_path / "a.jsonl").write_text('"1"\n\n' * 1000 + '"x"\n')
    job = Job(peer=cluster).run(input=[path], map=numbers, map_reader=json_reader)
    with pytest.raises(ValueError, match=r"at line 2,001 of \S*a.jsonl\n") as caught:
        job.result()
    printed = "".join(traceback.format_exception(caught.value))
    assert "in numbers" in printed.split('File "')[1]
    monkeypatch.setitem(sys.modules, "IPython", SimpleNamespace(get_ipython=object))
    shown = "\n".join(pickle.loads(pickle.dumps(job.exception()))._render_traceback_())
    assert 1 == shown.count('File "')
    assert shown.index("yield int(word)") < shown.index("at line 2,001")
