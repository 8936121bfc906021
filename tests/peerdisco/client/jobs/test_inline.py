"""Jobs that run in the program's own process, for a debugger. No cluster is there."""

import gzip
import inspect
import io
import json
import math
import os
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest

from peerdisco import BadInput, BadJob, Job, Stage, csv_reader, result_iterator
from peerdisco.client.jobs import side_results
from peerdisco.client.results import Replicas
from peerdisco.functions import (
    Params,
    Task,
    arrow_reader,
    file_reader,
    json_reader,
    parquet_reader,
    put,
    re_reader,
    sum_reduce,
    this_inputs,
)


@pytest.fixture(autouse=True)
def nowhere(monkeypatch):
    """No test here may even look for a cluster."""

    def connect(peer):
        pytest.fail("a cluster is wanted")

    monkeypatch.setattr("peerdisco.client.resolve.connect", connect)


def words(line, params):
    for word in line.split():
        yield word, 1


@pytest.mark.quick
def test_a_job_runs_here_with_two_maps_and_two_reduces(tmp_path):
    tasks = []

    def watched(line, params):
        tasks.append(("map", this_inputs()))
        return words(line, params)

    def add(records, params):
        tasks.append("reduce")
        return sum_reduce(records, params)

    (tmp_path / "text").write_text("to be or\nnot to be\n")
    job = Job("count").run(runner="inline", input=[tmp_path / "text"], map=watched, reduce=add)
    assert {"to": 2, "be": 2, "or": 1, "not": 1} == dict(job.result()) == dict(result_iterator(job))
    assert [
        ("map", [f"{tmp_path}/text"]),
        ("map", [f"{tmp_path}/text"]),
        "reduce",
        "reduce",
    ] == tasks
    assert (job.done(), job.exception(), job.results()[0]) == (True, None, "ready")
    assert 2 == len(job.wait())
    assert 4 == sum(1 for _ in result_iterator(job.stageresults("reduce")))
    one = Job().run(runner="inline", input=["raw://a"], map=words, reduce=add, partitions=None)
    assert 1 == len(one.wait())


class Mistake(Exception):
    pass


@pytest.mark.ci
def test_an_exception_leaves_run_as_it_was_raised(tmp_path):
    def fail(line, params):
        if "b" in line:
            raise Mistake(line)
        yield line, 1

    (tmp_path / "text").write_text("a\nc\nb\n")
    with pytest.raises(Mistake) as caught:
        Job().run(runner="inline", input=[tmp_path / "text"], map=fail)
    assert "fail" == caught.traceback[-1].name
    [note] = caught.value.__notes__
    assert f"in map task 1, at line 3 of {tmp_path}/text" == note


@pytest.mark.quick
def test_inline_tasks_get_params_required_files_and_side_results(tmp_path):
    def read(row, params):
        params.seen += 1
        assert Path("lib/notes").read_text() == "x"
        put(f"row-{row['n']}", b"y")
        yield int(row["n"]), params.seen

    (tmp_path / "notes").write_text("x")
    (tmp_path / "a.csv.gz").write_bytes(gzip.compress(b"n;m\n1;2\n"))
    (tmp_path / "b.csv").write_text("n;m\n3;4\n")
    job = Job().run(
        runner="inline",
        input=[tmp_path / "a.csv.gz", tmp_path / "b.csv"],
        map_reader=partial(csv_reader, delimiter=";"),
        map=read,
        params=Params(seen=0),
        required_files=[str(tmp_path / "notes")],
    )
    assert [(1, 1), (3, 1)] == list(job.result())
    assert (["row-1", "row-3"], b"y") == (job.oob_list(), job.oob_get("row-3"))
    assert Path.cwd() != tmp_path


@pytest.mark.ci
def test_pipelines_run_too():
    def label(interface, state, label, records):
        for word in records:
            interface.output(len(word)).add(word, label)

    def collect(interface, state, label, records):
        interface.output(0).add(label, sorted(word for word, _ in records))

    stages = [
        ("split", Stage("label", process=label)),
        ("group_label", Stage("collect", process=collect, combine=True)),
    ]
    job = Job().run(runner="inline", input=["raw://a", "raw://bb", "raw://c"], pipeline=stages)
    assert [(1, ["a", "c"]), (2, ["bb"])] == list(job.result())


@pytest.mark.quick
def test_an_unknown_runner_is_refused():
    with pytest.raises(BadJob, match="runner must be 'inline'"):
        Job().run(runner="outline", input=["raw://a"], map=words)


@pytest.fixture
def sales():
    def cities(line, params):
        user, amount, city = line.split()
        yield user, (int(amount), city)

    lines = ["raw://ada%2042%20Z%C3%BCrich", "raw://ben%207%20Oslo"]
    return Job().run(runner="inline", input=lines, map=cities).result()


COLUMNS = ("user", "amount", "city")


@pytest.mark.ci
@pytest.mark.parametrize(
    ("name", "content"),
    [
        ("sales.csv", "user,amount,city\nada,42,Zürich\nben,7,Oslo\n"),
        ("sales.txt", "ada\t42\tZürich\nben\t7\tOslo\n"),
    ],
)
def test_save_chooses_the_format_from_the_file_extension(sales, tmp_path, name, content):
    (tmp_path / name).write_text("what was there before")
    sales.save(tmp_path / name, columns=COLUMNS)
    assert content == (tmp_path / name).read_text("utf-8")
    sales.save(f"{tmp_path}/{name}.gz", columns=COLUMNS)
    assert content == gzip.decompress((tmp_path / f"{name}.gz").read_bytes()).decode()
    assert {name, f"{name}.gz"} == {path.name for path in tmp_path.iterdir()}


@pytest.mark.ci
def test_a_record_is_a_line_of_json(sales, tmp_path):
    sales.save(tmp_path / "sales", format="jsonl")
    first, _ = (tmp_path / "sales").read_text("utf-8").splitlines()
    assert {"key": "ada", "value": [42, "Zürich"]} == json.loads(first)


@dataclass
class Point:
    x: int


def records_of(*values):
    pairs = list(enumerate(values))
    return Job().run(runner="inline", input=["raw://"], map=lambda line, params: pairs).result()


@pytest.mark.quick
def test_saving_json_converts_unsupported_types_to_the_closest_json_value(tmp_path):
    numpy = pytest.importorskip("numpy")
    given = (numpy.arange(2), numpy.float32(0.5), {7}, Point(1), {b"a": 1, (1, 2): 2})
    records_of(*given).save(tmp_path / "a.jsonl")
    values = [json.loads(line)["value"] for line in (tmp_path / "a.jsonl").read_text().splitlines()]
    assert [[0, 1], 0.5, [7], {"x": 1}, {"a": 1, "(1, 2)": 2}] == values
    with pytest.raises(BadInput, match="nan, which JSON cannot hold"):
        records_of([math.nan]).save(tmp_path / "b.jsonl")


@pytest.mark.ci
def test_csv_has_whole_arrays_and_leaves_missing_values_empty(tmp_path):
    numpy = pytest.importorskip("numpy")
    records_of(None, numpy.arange(2000)).save(tmp_path / "a.csv")
    assert f'key,value\n0,\n1,"{[*range(2000)]}"\n' == (tmp_path / "a.csv").read_text()


@pytest.mark.ci
def test_a_column_without_a_type_is_named():
    pytest.importorskip("pyarrow")
    with pytest.raises(BadInput, match=r"column 'value', which begins with \('a', 1\), has no"):
        records_of(("a", 1)).to_arrow()


@pytest.mark.quick
def test_any_url_of_fsspec_can_be_written(sales):
    import fsspec

    sales.save("memory://sales.csv", columns=COLUMNS)
    with fsspec.open("memory://sales.csv", "rt", encoding="utf-8") as file:
        assert "user,amount,city\n" == next(file)


@pytest.mark.ci
def test_a_pipe_is_written_to(sales, tmp_path):
    os.mkfifo(tmp_path / "pipe")
    with ThreadPoolExecutor(1) as threads:
        read = threads.submit((tmp_path / "pipe").read_text)
        sales.save(tmp_path / "pipe", "csv")
        assert read.result().startswith("key,value\n")
    assert (tmp_path / "pipe").is_fifo()


@pytest.mark.quick
def test_a_failed_save_changes_nothing(sales, tmp_path):
    (tmp_path / "sales.csv").write_text("before")
    with pytest.raises(Exception, match="has 3 fields, but there are 4 columns"):
        sales.save(tmp_path / "sales.csv", columns=(*COLUMNS, "more"))
    assert ["sales.csv"] == [path.name for path in tmp_path.iterdir()]
    assert "before" == (tmp_path / "sales.csv").read_text()
    with pytest.raises(Exception, match="not end with a known format"):
        sales.save(tmp_path / "sales.xls")
    with pytest.raises(FileNotFoundError, match=f"no directory {tmp_path}/none"):
        sales.save(tmp_path / "none/sales.csv")


@pytest.mark.ci
def test_results_convert_to_pandas_arrow_and_parquet(sales, tmp_path):
    pytest.importorskip("pyarrow")
    pandas = pytest.importorskip("pandas")
    assert [("ada", 42, "Zürich"), ("ben", 7, "Oslo")] == [
        *sales.to_pandas(COLUMNS).itertuples(index=False, name=None)
    ]
    assert [42, 7] == sales.to_arrow(COLUMNS)["amount"].to_pylist()
    sales.save(tmp_path / "sales.parquet", columns=COLUMNS)
    assert pandas.read_parquet(tmp_path / "sales.parquet").equals(sales.to_pandas(COLUMNS))


@pytest.mark.quick
def test_inputs_can_be_fsspec_urls_and_custom_schemes(tmp_path):
    import fsspec

    def open_row(url):
        return io.BytesIO(url.removeprefix("row://").encode())

    for name in "ab":
        with fsspec.open(f"memory://logs/{name}.gz", "wb") as file:
            file.write(gzip.compress(f"{name} {name}\n".encode()))
    job = Job().run(
        runner="inline",
        input=["memory://logs/*.gz", "row://c"],
        map=words,
        reduce=sum_reduce,
        schemes={"row": open_row},
    )
    assert {"a": 2, "b": 2, "c": 1} == dict(job.result())
    with pytest.raises(BadInput, match="no file matches"):
        Job().run(runner="inline", input=["memory://nothing/*"], map=words)
    with pytest.raises(OSError, match="cannot read memory://nothing: FileNotFoundError"):
        Job().run(runner="inline", input=["memory://nothing"], map=words)


def test_builtin_readers_work_inline(tmp_path):
    def read(name, content, reader):
        (tmp_path / name).write_bytes(content)
        job = Job().run(
            runner="inline",
            input=[tmp_path / name],
            map_reader=reader,
            map=lambda entry, params: [(entry, None)],
        )
        return [entry for entry, _ in job.result()]

    assert [{"a": 1}, [2]] == read("a.jsonl", b'{"a": 1}\n\n[2]\n', json_reader)
    assert [(f"{tmp_path}/x.png", b"\x89PNG\n\x00")] == read("x.png", b"\x89PNG\n\x00", file_reader)
    assert [["a", "1"], ["b", "2"]] == [*map(list, read("pairs", b"a=1;b=2;", PAIRS))]
    with pytest.raises(ValueError, match=r"bad.jsonl, line 1: not valid JSON"):
        read("bad.jsonl", b"{a}\n", json_reader)


PAIRS = partial(re_reader, "(.)=(.);")


def test_arrow_and_parquet_readers_work_inline(tmp_path):
    pa = pytest.importorskip("pyarrow")
    parquet = pytest.importorskip("pyarrow.parquet")
    table = pa.table({"n": list(range(10)), "m": ["x"] * 10})
    parquet.write_table(table, tmp_path / "a.parquet")
    for name, make in (("a.arrow", pa.ipc.new_file), ("a.stream", pa.ipc.new_stream)):
        with make(tmp_path / name, table.schema) as writer:
            writer.write_table(table, max_chunksize=5)

    def add(batch, params):
        yield batch.num_columns, sum(batch["n"].to_pylist())

    readers = {
        "a.parquet": partial(parquet_reader, columns=["n"], batch_rows=5),
        "a.arrow": arrow_reader,
        "a.stream": arrow_reader,
    }
    for name, reader in readers.items():
        job = Job().run(runner="inline", input=[tmp_path / name], map_reader=reader, map=add)
        columns = 1 if name == "a.parquet" else 2
        assert [(columns, 10), (columns, 35)] == list(job.result())


@pytest.mark.ci
def test_class_attributes_named_like_options_that_disco_lacks_are_not_used_as_options():
    class Customers(Job):
        input = ("raw://a b a",)
        priority = "gold"
        encoding = "none"
        map = staticmethod(words)
        reduce = staticmethod(sum_reduce)

        def timeout(self):
            pytest.fail("it is no argument of run")

    assert {"a": 2, "b": 1} == dict(Customers().run(runner="inline").result())


def test_results_of_disco_are_read_by_their_index(tmp_path):
    server = ThreadingHTTPServer(
        ("127.0.0.1", 0), partial(SimpleHTTPRequestHandler, directory=tmp_path)
    )
    place = f"127.0.0.1:{server.server_port}"
    (tmp_path / "one").write_text("a b\n")
    (tmp_path / "map-0.results").write_text(f"0 disco://{place}/one 4\n1 raw://c 1\n")
    with server, ThreadPoolExecutor(1) as threads:
        threads.submit(server.serve_forever)
        try:
            index = f"dir://{place}/map-0.results"
            listed = f"disco://{place}/one"
            for inputs in ([index], [[index]], [listed, "raw://c"], [[listed], "raw://c"]):
                job = Job().run(runner="inline", input=inputs, map=words, reduce=sum_reduce)
                assert {"a": 1, "b": 1, "c": 1} == dict(job.result())
            results = Replicas([listed], job.cluster)
            assert [b"a b\n"] == list(result_iterator(results, reader=lambda file, *_: file))
            with pytest.raises(BadInput, match=r"cannot read the index .*404"):
                Job().run(runner="inline", input=[f"dir://{place}/nothing"], map=words)
        finally:
            server.shutdown()


@pytest.mark.ci
def test_a_table_is_cut_between_its_rows(tmp_path):
    rows = "".join(f'"a\n{n}";{n}\n' for n in range(10))
    (tmp_path / "a.csv").write_text(f"name;n\n{rows}")
    tasks = []

    def read(row, params):
        tasks.append(Task.taskid)
        yield row["name"], int(row["n"])

    job = Job().run(runner="inline", input=[tmp_path / "a.csv"], map_reader=csv_reader, map=read)
    assert [(f"a\n{n}", n) for n in range(10)] == list(job.result())
    assert tasks[0] != tasks[-1]


@pytest.mark.ci
def test_many_tables_are_sent_whole(tmp_path):
    paths = [tmp_path / f"{n}.csv" for n in range(4)]
    for path in paths:
        path.write_text("name;n\nada;1\nben;2\n")

    def read(row, params):
        yield this_inputs()[0], 1

    job = Job().run(runner="inline", input=paths, map_reader=csv_reader, map=read)
    assert [str(path) for path in paths for _ in "ab"] == [name for name, _ in job.result()]


@pytest.mark.quick
def test_functions_that_cannot_take_their_arguments_are_refused():
    class Forgetful(Job):
        def map(entry, params):  # noqa: N805 - the mistake
            yield entry, 1

    def two(first, params):
        return []

    for job, functions, told in (
        (Job(), {"map": lambda line: []}, r"map must take \(entry, params\)$"),
        (Job(), {"reduce": lambda records: []}, r"reduce must take \(iter, params\) or"),
        (Job(), {"reduce": lambda a, b, c, d: []}, "reduce must take"),
        (Forgetful(), {}, "after self, or be a @staticmethod"),
        (Job(), {"map": two, "combiner": two}, r"buffer, done, params\).*sum_combiner"),
        (
            Job(),
            {"map": two, "reduce": two, "partition": two},
            r"partition must take \(key, partitions, params",
        ),
        (Job(), {"map": two, "map_init": lambda: 0}, r"map_init must take \(iter, params\)"),
        (Job(), {"reduce": two, "reduce_init": lambda: 0}, "reduce_init must take"),
    ):
        with pytest.raises(BadJob, match=told):
            job.run(runner="inline", input=["raw://a"], **functions)
    never_called = {"reduce": two, "partition": two, "partitions": None}
    assert [] == list(
        Job().run(runner="inline", input=["raw://a"], map=two, **never_called).result()
    )


@pytest.mark.ci
def test_functions_with_misleading_signatures_are_accepted():
    def wrapper(entry, params):
        yield entry, 1

    def signed(*arguments):
        return wrapper(*arguments)

    wrapper.__wrapped__ = lambda entry: None
    signed.__signature__ = inspect.signature(wrapper.__wrapped__)
    for function in (wrapper, signed, lambda *both: [(both[0], 1)], lambda e, p, n=1: [(e, n)]):
        job = Job().run(runner="inline", input=["raw://a"], map=function)
        assert [("a", 1)] == list(job.result())


def keep_numbers(line, params):
    for number in range(20):
        put(f"{line}-{number}", b"%d" % number)
    return ()


@pytest.mark.ci
def test_reading_all_side_results_takes_one_status_and_each_file_once(monkeypatch):
    job = Job().run(runner="inline", input=["raw://a"], map=keep_numbers)
    calls = []

    def counted(function):
        return lambda argument: calls.append(argument) or function(argument)

    monkeypatch.setattr(Job, "status", counted(Job.status))
    monkeypatch.setattr(side_results, "result_iterator", counted(result_iterator))
    assert list(range(20)) == [int(job.oob_get(key)) for key in job.oob_list()]
    assert len(calls) == 2
    job.run(runner="inline", input=["raw://b"], map=keep_numbers)
    assert job.oob_list()[0] == "b-0"


@pytest.mark.ci
def test_a_task_keeps_its_side_results_after_it_has_run_a_job():
    def outer(line, params):
        Job().run(runner="inline", input=["raw://inner"], map=keep_numbers).result()
        put("outer", b"")
        return ()

    assert ["outer"] == Job().run(runner="inline", input=["raw://a"], map=outer).oob_list()
