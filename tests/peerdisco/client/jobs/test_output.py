"""Tasks write a job's output to a folder; other libraries and other jobs read it."""

import csv
import datetime as dt
import io
import json
import random
import uuid
from collections import Counter
from contextlib import suppress
from decimal import Decimal
from functools import partial
from itertools import product
from pathlib import Path

import pytest

from peerdisco import BadInput, BadJob, Columns, Job, Stage, csv_reader
from peerdisco.functions import nop_reduce, parquet_reader, sum_combiner
from peerdisco.functions.commands import Command
from peerdisco.spec.writing.written_output import mark_of, part_names
from peerdisco.worker.loading import WorkerFailed
from peerdisco.worker.output import parts as task_parts
from peerdisco.worker.output.folder import Folder

pytestmark = pytest.mark.ci

fsspec = pytest.importorskip("fsspec")
local = pytest.importorskip("fsspec.implementations.local")

run = partial(Job("written").run, runner="inline")


def given(entry, params):
    yield from params[int(entry)]


def write(folder, form, *tasks, **options):
    """A job with a map task for each list of records."""
    inputs = [f"raw://{number}" for number in range(len(tasks))]
    output = folder if isinstance(folder, str) else folder.as_uri()
    return run(input=inputs, map=given, params=tasks, output=output, output_format=form, **options)


def parts(folder):
    """The files that `_SUCCESS` lists, which must be all there are."""
    listed = (folder / "_SUCCESS").read_text().split()
    assert ["_SUCCESS", *listed] == sorted(one.name for one in folder.iterdir())
    return [folder / name for name in listed]


def text(folder):
    return "".join(part.read_text() for part in parts(folder))


@pytest.fixture
def pa():
    return pytest.importorskip("pyarrow")


@pytest.fixture
def parquet():
    return pytest.importorskip("pyarrow.parquet")


@pytest.fixture
def small_groups(monkeypatch, parquet):
    monkeypatch.setattr("peerdisco.dataflow.writing.parquet.GROUP_BYTES", 1)


def test_parts_of_csv_and_json_have_each_record_once_in_order(tmp_path, monkeypatch):
    monkeypatch.setattr(task_parts, "PART_BYTES", 2000)
    draws = random.Random(1)
    word = lambda: "".join(draws.choices('aé ,"\r\n\t', k=draws.randrange(5)))  # noqa: E731
    tasks = [[(word(), (n, word())) for n in range(count)] for count in (700, 0, 1, 300)]
    rows = [[key, *value] for task in tasks for key, value in task]
    job = write(tmp_path / "c", "csv", *tasks, output_columns="k, n, v")
    found = [
        list(csv.reader(io.StringIO(one.read_bytes().decode(), "")))
        for one in parts(tmp_path / "c")
    ]
    assert len(found) > len(tasks)
    assert [["k", "n", "v"]] * len(found) == [one[0] for one in found]
    assert [list(map(str, row)) for row in rows] == [row for one in found for row in one[1:]]
    names = [one.name for one in parts(tmp_path / "c")]
    assert [(n, len(one) - 1) for n, one in zip(names, found, strict=True)] == list(job.result())
    write(tmp_path / "j.jsonl", None, *tasks, output_columns=["k", "n", "v"])
    lines = text(tmp_path / "j.jsonl").splitlines()
    assert rows == [list(json.loads(line).values()) for line in lines]


def adds(records, out, params):
    for key, value in records:
        out.add(key, value)


def appends(records, out, params):
    for key, value in records:
        out.append(f"{key}\t{value}\tmore")


def spread(interface, state, label, entries):
    for number in range(5):
        interface.output(0).add(f"{next(iter(entries), '')}{number}", [number])


PAIRS = [(b"a\xff", None), ("b", 1.5), (3, dt.date(2026, 1, 2)), ("d", {"x": (1, "é")})]
COUNTS = [("a", 1), ("b", 2), ("a", 3)]


@pytest.mark.quick
@pytest.mark.parametrize("form", ["text", "csv", "jsonl"])
@pytest.mark.parametrize(
    "options",
    [
        {"map": given, "params": [PAIRS]},
        {"map": given, "params": [COUNTS], "combiner": sum_combiner},
        {"map": given, "params": [PAIRS], "reduce": adds, "partitions": None},
        {"map": given, "params": [COUNTS], "reduce": appends, "partitions": None},
        {"map": given, "params": [COUNTS], "reduce": Command("cut -f1"), "partitions": None},
        {"pipeline": [("split", Stage("spread", process=spread))]},
    ],
    ids=["map", "combiner", "add", "append", "command", "pipeline"],
)
def test_task_output_files_equal_those_of_save(tmp_path, form, options):
    run(input=["raw://0"], **options).result().save(tmp_path / "saved", form)
    run(input=["raw://0"], output=(tmp_path / "out").as_uri(), output_format=form, **options)
    assert (tmp_path / "saved").read_text() == text(tmp_path / "out") != ""


def test_parts_get_one_schema_within_and_between_tasks(tmp_path, parquet, small_groups):
    pandas = pytest.importorskip("pandas")
    large = 2**60 + 1
    tasks = [
        [(1, (None, large))],
        [(2, (None, 1)), (3, (None, 1)), (4.5, ("x", None))],
        [(5, ("y", 2))],
    ]
    with pytest.warns(UserWarning, match="one task has rewritten"):
        write(tmp_path, "parquet", *tasks, output_columns=["a", "b", "c"])
    schemas = [parquet.read_schema(one) for one in parts(tmp_path)]
    assert all(one.equals(schemas[0], check_metadata=True) for one in schemas)
    expected = [(key, *value) for task in tasks for key, value in task]
    assert expected == [tuple(row.values()) for row in parquet.read_table(tmp_path).to_pylist()]
    assert large == pandas.read_parquet(tmp_path)["c"][0]


@pytest.mark.quick
def test_one_saved_file_gets_the_types_of_its_last_rows(tmp_path, pa, parquet, small_groups):
    zones = [dt.timezone(dt.timedelta(hours=hours)) for hours in range(4)]
    times = [dt.datetime(2026, 1, 1, tzinfo=zone) for zone in zones]
    rows = list(zip([1, 2, None, 4.5], [None, None, None, [1]], times, strict=True))
    job = run(input=["raw://0"], map=given, params=[[(row[0], row[1:]) for row in rows]])
    job.result().save(tmp_path / "a.parquet", columns=["a", "b", "c"])
    expected = pa.table(list(map(list, zip(*rows, strict=True))), ["a", "b", "c"])
    assert expected == parquet.read_table(tmp_path / "a.parquet")
    assert ["a.parquet"] == [one.name for one in tmp_path.iterdir()]


@pytest.mark.quick
def test_tasks_may_yield_times_of_different_zones(tmp_path, pa, parquet):
    times = [dt.datetime.fromisoformat(f"2026-03-20T08:00+0{hours}:00") for hours in (1, 2)]
    with pytest.warns(UserWarning, match="rewritten"):
        write(tmp_path, "parquet", *([(time, {"at": [time]})] for time in times))
    expected = [{"key": time, "value": {"at": [time]}} for time in times]
    assert expected == parquet.read_table(tmp_path).to_pylist()


@pytest.mark.quick
def test_values_that_arrow_would_change_are_refused(tmp_path, pa):
    missing = pytest.importorskip("pandas").NaT
    for values in ([1, uuid.UUID(int=1)], [dt.date(2026, 1, 1), missing]):
        job = run(input=["raw://0"], map=given, params=[[("key", values)]])
        with pytest.raises(Exception, match=r"both UUIDs and numbers|NaT among dates"):
            job.result().save(tmp_path / "a.parquet")


@pytest.mark.quick
def test_only_columns_that_repeat_have_a_dictionary(tmp_path, pa, parquet):
    table = pa.table({"id": range(5000), "city": ["Oslo", "Rom"] * 2500, "none": [None] * 5000})
    write(tmp_path, "parquet", [Columns(table)])
    group = parquet.read_metadata(parts(tmp_path)[0]).row_group(0)
    assert [False, True] == [group.column(place).has_dictionary_page for place in (0, 1)]
    assert table == parquet.read_table(tmp_path)


@pytest.mark.quick
def test_tables_keep_their_types_and_are_matched_by_name(tmp_path, pa, parquet):
    pandas = pytest.importorskip("pandas")

    def frame(sizes, numbers):
        ordered = pandas.Categorical(sizes, sorted(set(sizes)), ordered=True)
        moments = pandas.to_datetime(["2026-01-01"] * len(sizes)).as_unit("s")
        months = pandas.period_range("2026-01", periods=len(sizes), freq="M")
        return pandas.DataFrame({"size": ordered, "n": numbers, "at": moments, "month": months})

    first, second = frame(["b", "c"], [1, 2]), frame(["a", "b"], [0.5, 1.5]).iloc[:, ::-1]
    empty = pandas.DataFrame({"size": [], "n": [], "at": [], "month": []})
    with pytest.warns(UserWarning, match="one task has rewritten"):
        write(tmp_path, "parquet", [Columns(empty)], [Columns(first)], [Columns(second)])
    found = pandas.read_parquet(tmp_path)
    assert ["a", "b", "c"] == list(found["size"].cat.categories)
    assert [*first.to_dict("records"), *second.to_dict("records")] == found.to_dict("records")


@pytest.mark.quick
@pytest.mark.parametrize(
    ("form", "second", "columns", "message"),
    [
        ("parquet", {"a": [1], "c": [2]}, None, "the same columns"),
        ("csv", {"a": [1]}, None, "the same columns"),
        ("text", {"b": [1], "a": [2]}, None, "in the same order"),
        ("parquet", {"b": [1], "a": [2]}, ["x", "y"], "in the same order"),
        ("parquet", {"a": ["x"], "b": [2]}, None, "task 1 .* task 0 .* equal types"),
        ("parquet", {"a": [2**60 + 1], "b": [2]}, None, "column 'a'|not in range"),
    ],
)
def test_incompatible_task_tables_fail_the_job(tmp_path, pa, form, second, columns, message):
    tasks = [[Columns(pa.table(one))] for one in ({"a": [0.5], "b": [2]}, second)]
    with pytest.raises(TypeError, match=message):
        write(tmp_path, form, *tasks, output_columns=columns)
    assert ["_temporary"] == [one.name for one in tmp_path.iterdir()]


@pytest.mark.quick
def test_a_pipeline_writes_tables(tmp_path, pa, parquet):
    def tables(interface, state, label, entries):
        for entry in entries:
            interface.output(int(entry)).add(Columns(pa.table({"n": [int(entry)], "a": ["x"]})))

    pipeline = [("split", Stage("tables", process=tables))]
    folder = tmp_path / "out.parquet"
    run(input=["raw://1", "raw://2"], pipeline=pipeline, output=folder.as_uri(), output_columns="n")
    assert {"n": [1, 2]} == parquet.read_table(folder).to_pydict()


@pytest.mark.quick
def test_an_output_without_records_has_its_columns(tmp_path, pa, parquet):
    write(tmp_path, "csv", [], reduce=nop_reduce, output_columns=["a", "b"])
    assert "a,b\n" == text(tmp_path)
    table = pa.table({"n": pa.array([], pa.int32())})
    write(tmp_path, "parquet", [Columns(table)], [])
    assert table == parquet.read_table(tmp_path)


def test_jobs_read_the_parts_and_nothing_else(tmp_path, parquet):
    def rows(row, params):
        yield row["key"], int(row["value"])

    def batches(batch, params):
        yield from zip(*batch.to_pydict().values(), strict=True)

    readers = {"csv": (csv_reader, rows), "parquet": (parquet_reader, batches)}
    for form, (reader, function) in readers.items():
        folder = tmp_path / form
        write(folder, form, COUNTS, COUNTS)
        named = list(map(str, folder.iterdir()))
        for source in ([folder], [folder.as_uri()], [f"{folder}/*"], named, [f"local://{folder}/"]):
            job = run(input=source, map_reader=reader, map=function)
            assert Counter(COUNTS * 2) == Counter(job.result()), source
    parts(folder)[0].unlink()
    with pytest.raises(BadInput, match="which its _SUCCESS lists"):
        run(input=[folder], map_reader=reader, map=function)


@pytest.mark.quick
def test_only_a_job_that_succeeds_replaces_the_output(tmp_path):
    write(tmp_path, "text", [("old", 1)], [("old", 2)])
    with pytest.raises(TypeError, match="line end"):
        write(tmp_path, "text", [("new", 1)], [("new", 2), ("bad\n", 3)])
    assert "old\t1\nold\t2\n" == "".join(map(Path.read_text, sorted(tmp_path.glob("part-*"))))
    write(tmp_path, "text", [("new", 1)])
    assert "new\t1\n" == text(tmp_path)


@pytest.mark.quick
@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"output": "out"}, "must be tag://name, file:///folder"),
        ({"output": "tag://a/b"}, "a tag's name has"),
        ({"output": "tag://disco:job:x"}, "not begin with disco:"),
        ({"output": "tag://token:secret@localhost/a"}, "cannot have a tag's token"),
        ({"output": "tag://a"}, "needs an output_format"),
        ({"output": "tag://a", "output_format": "xml"}, "must be one of"),
        ({"output": "tag://a@csv", "output_columns": ["a", "a"]}, "unique"),
        ({"output": "tag://a@csv", "temporary": True}, "cannot have temporary"),
        ({"output_format": "csv"}, "needs an output"),
        ({"row_group_rows": 10}, "needs an output"),
        ({"output": "tag://a@csv", "row_group_rows": 10}, "needs output_format='parquet'"),
        ({"output": "tag://a@parquet", "row_group_rows": 0}, "row_group_rows must be"),
    ],
)
def test_bad_options_are_refused(options, message):
    with pytest.raises(BadJob, match=message) as raised:
        run(input=["raw://0"], map=given, **options)
    assert "secret" not in str(raised.value)


@pytest.mark.filterwarnings("ignore:tasks have written columns")
@pytest.mark.parametrize("last", [25, 2.5], ids=["one type", "parts are rewritten"])
def test_row_groups_have_at_most_row_group_rows(tmp_path, last):
    parquet = pytest.importorskip("pyarrow.parquet")
    write(tmp_path, "parquet", [("a", n) for n in range(25)], [("b", last)], row_group_rows=10)
    footers = [parquet.read_metadata(part) for part in parts(tmp_path)]
    sizes = [one.row_group(n).num_rows for one in footers for n in range(one.num_row_groups)]
    assert (26, 10) == (sum(sizes), max(sizes))


@pytest.mark.quick
def test_other_files_are_never_replaced(tmp_path):
    (tmp_path / "thesis.txt").write_text("mine")
    for target in (tmp_path, tmp_path / "thesis.txt"):
        with pytest.raises(BadJob, match=r"which no job has written|is a file"):
            write(target, "text", COUNTS)
    assert ["thesis.txt"] == [one.name for one in tmp_path.iterdir()]


@pytest.mark.quick
def test_an_output_folder_with_spark_temporary_files_is_refused(tmp_path):
    (tmp_path / "_temporary/0").mkdir(parents=True)
    with pytest.raises(BadJob, match="'_temporary/0', which no job has written"):
        write(tmp_path, "text", COUNTS)


def read(source, **options):
    return [key for key, _ in run(input=source, map=lambda one, _: [(one, 0)], **options).result()]


@pytest.mark.quick
def test_the_folder_of_a_failed_first_job_is_no_input(tmp_path):
    with pytest.raises(TypeError, match="line end"):
        write(tmp_path, "text", COUNTS, [("bad\n", 3)])
    patterns = [f"{start}{tmp_path}/{end}" for start in ("", "local://") for end in ("", "*", "**")]
    for source in (tmp_path, tmp_path.as_uri(), f"{tmp_path}/**/*", *patterns):
        with pytest.raises(BadInput, match="has no _SUCCESS"):
            read([source])


def test_a_part_that_is_not_listed_is_read_only_by_its_name(tmp_path):
    write(tmp_path, "text", [("a", 1)])
    (other := tmp_path / "part-00000-0123abcd.txt").write_text("b\n")
    assert ["b\n"] * 3 == read([other, str(other), other.as_uri()])
    for source in (tmp_path, tmp_path.as_uri(), f"{tmp_path}/part*"):
        with pytest.warns(UserWarning, match="left out 1 part in"):
            assert ["a\t1\n"] == read([source])


@pytest.mark.quick
def test_rows_of_nulls_come_back_from_csv(tmp_path):
    write(tmp_path, "csv", [(None, None), ("a", 1), (" ", None)])
    for source in (tmp_path, tmp_path.as_uri()):
        rows = read([source], map_reader=csv_reader)
        assert [["", ""], ["a", "1"], [" ", ""]] == [list(row.values()) for row in rows]


@pytest.mark.quick
def test_passing_output_part_names_as_input_is_refused_with_advice(tmp_path):
    with pytest.raises(BadInput, match=f"pass input=..{tmp_path.as_uri()}/"):
        read(write(tmp_path, "text", COUNTS).wait())


@pytest.mark.quick
def test_split_size_is_ignored_if_the_reader_has_an_explicit_split(tmp_path, pa, parquet):
    parquet.write_table(pa.table({"a": range(4000)}), tmp_path / "a", row_group_size=500)
    reader = partial(parquet_reader, split=(0, 2))
    options = {"input": [tmp_path / "a"], "map_reader": reader, "split_size": "8K"}
    with pytest.warns(UserWarning, match="split_size has no effect"):
        job = run(map=lambda batch, _: [(0, batch.num_rows)], **options)
    assert 2000 == sum(count for _, count in job.result())


@pytest.mark.quick("0", "1", "2")
@pytest.mark.filterwarnings("ignore:tasks have written columns of different types")
@pytest.mark.parametrize("seed", range(9))
def test_parquet_output_infers_the_same_values_as_a_single_arrow_array(
    tmp_path, pa, parquet, monkeypatch, seed
):
    draws = random.Random(seed)
    pool = [
        [0, 7, 100, Decimal("1.5"), Decimal("100.25")],
        [1.5, True, False, 2],
        [{}, {}, {"a": 1}, {"b": "x", "a": 0.5}],
    ][seed % 3]
    nested = [lambda one: one, lambda one: [one], lambda one: {"in": one}][seed // 3 % 3]
    while True:
        values = [nested(draws.choice([*pool, None])) for _ in range(9)]
        with suppress(pa.ArrowException):
            parquet.write_table(pa.table({"value": values}), tmp_path / "whole")
            break
    expected = parquet.read_table(tmp_path / "whole")["value"]
    pairs = list(enumerate(values))
    results = run(input=["raw://0"], map=given, params=[pairs]).result()
    results.save(tmp_path / "a.parquet")
    assert expected == parquet.read_table(tmp_path / "a.parquet")["value"]
    monkeypatch.setattr("peerdisco.dataflow.writing.parquet.GROUP_BYTES", 1)
    results.save(tmp_path / "b.parquet")
    write(
        tmp_path / "c", "parquet", pairs[:1], pairs[1:2], pairs[2:3], *([one] for one in pairs[3:])
    )
    for name in ("b.parquet", "c"):
        assert expected.to_pylist() == parquet.read_table(tmp_path / name)["value"].to_pylist()


class Died(BaseException):
    """The process ends here."""


class Shaky(local.LocalFileSystem):
    """This machine's files; `before` is called before each change. URLs may have a login."""

    protocol = "shaky"
    cachable = False
    before = staticmethod(lambda: None)

    @classmethod
    def _strip_protocol(cls, path):
        return "/" + path.removeprefix("shaky://").partition("/")[2]

    def mv(self, *paths):
        Shaky.before()
        super().mv(*paths)

    def rm_file(self, path):
        Shaky.before()
        super().rm_file(path)


@pytest.fixture
def shaky(monkeypatch):
    fsspec.register_implementation("shaky", Shaky, clobber=True)

    def at_step(step, action):
        steps = iter(range(1000))
        monkeypatch.setattr(Shaky, "before", lambda: next(steps) == step and action())

    return at_step


def fail(error):
    raise error


@pytest.mark.parametrize("step", range(6))
@pytest.mark.parametrize("trouble", ["death", "error", "rival"])
def test_a_commit_can_be_interrupted_and_repeated_at_each_step(tmp_path, shaky, step, trouble):
    """Three parts and `_SUCCESS` are moved, and then two old parts removed."""
    write(tmp_path, "text", [("old", 1)], [("old", 2)])
    folder = Folder(f"shaky://{tmp_path}", "job")
    names = {f"part-0000{number}-0123abcd.txt": str(number) for number in range(3)}
    for path in (*names.values(), "of-a-failed-attempt"):
        with folder.open_write(path) as file:
            file.write(path.encode())

    def commit(attempt):
        list(folder.commit(names, str, attempt))

    errors = {"death": Died(), "error": OSError("no answer")}
    shaky(step, lambda: fail(errors[trouble]) if trouble in errors else commit(2))
    if trouble in errors:
        with pytest.raises((Died, WorkerFailed)):
            commit(1)
        listed = (tmp_path / "_SUCCESS").read_text().split()
        whole = "".join((tmp_path / name).read_text() for name in listed)
        assert ("old\t1\nold\t2\n" if step < 4 else "012") == whole
        if trouble == "error" and step < 4:
            assert listed == sorted(one.name for one in tmp_path.glob("part-*"))
    commit(3)
    assert "012" == text(tmp_path)


@pytest.mark.quick
@pytest.mark.parametrize(
    ("late", "moment"),
    [*product(["writes", "takes over", "commits"], ["before", "creating"]), ("writes", "clearing")],
)
def test_an_attempt_that_outlives_the_commit_leaves_nothing(tmp_path, monkeypatch, late, moment):
    """The commit ends before the attempt begins or as it creates its folder, or is still clearing.

    The attempt is then killed, so it neither closes nor removes its file.
    """
    fsspec.register_implementation("shaky", Shaky, clobber=True)
    folder = Folder(f"shaky://{tmp_path}", "job")
    names = dict.fromkeys(part_names("job", "text", 1), "0-1-0")
    with folder.open_write("0-1-0") as file:
        file.write(b"first")
    left_open = []

    def commit(attempt=1):
        list(folder.commit(names, str, attempt))

    def attempt():
        if late == "writes":
            left_open.append(folder.open_write("0-2-0"))
        elif late == "commits":
            commit(2)
        else:
            with pytest.raises(WorkerFailed):
                folder.take_over("failed", "0-1-0", "0-2-0", 5)

    def once_before(method, action):
        def interrupted(self, *arguments, **options):
            monkeypatch.undo()
            action()
            return getattr(self, method)(*arguments, **options)

        monkeypatch.setattr(Shaky, method, interrupted)

    if moment == "before":
        commit()
        attempt()
    elif moment == "creating":
        once_before("makedirs", commit)
        attempt()
    else:  # an attempt that has found no `_SUCCESS` creates its file, and is killed at once
        once_before("rmdir", (tmp_path / "_temporary" / mark_of("job") / "0-2-0").touch)
        commit()
    assert "first" == text(tmp_path)


@pytest.mark.quick
def test_errors_have_no_credentials(tmp_path, shaky):
    url = f"shaky://ada:s3cr%21t@host{tmp_path}"
    shaky(0, lambda: fail(OSError(f"{url} refuses the password s3cr!t")))
    with pytest.raises(WorkerFailed, match="cannot write the output shaky://host") as raised:
        write(url, "text", COUNTS)
    assert "s3cr" not in str(raised.value)
    assert raised.value.__suppress_context__


@pytest.mark.quick
@pytest.mark.parametrize("name", ["out", "out[1]"])
def test_output_to_an_object_store_replaces_earlier_parts(tmp_path, name):
    store = fsspec.filesystem("memory")
    for word in ("old", "new"):
        write(f"memory://{tmp_path.name}/{name}", "text", [(word, 1)], [(word, 2)])
    listing, *files = map(store.cat_file, found := store.find(tmp_path.name))
    for path in found:
        store.rm_file(path)
    assert 2 == len(listing.split())
    assert [b"new\t1\n", b"new\t2\n"] == files
