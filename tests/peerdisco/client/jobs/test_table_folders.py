"""Parquet files, and folders of them, as inputs."""

from functools import partial

import pytest

from peerdisco import DDFS, BadInput, Columns, Job
from peerdisco.dataflow.errors import BadRecord, BadRow
from peerdisco.functions import arrow_reader, parquet_reader

pa = pytest.importorskip("pyarrow")
parquet = pytest.importorskip("pyarrow.parquet")

ROWS = [
    {"n": 0, "year": 2025, "code": "007"},
    {"n": 1, "year": 2026, "code": "a/b"},
    {"n": 2, "year": None, "code": "007"},
]


def itself(batch, params):
    yield Columns(batch)


def read(*inputs, reader=parquet_reader, peer=None):
    job = Job("read", peer).run(runner="inline", input=inputs, map_reader=reader, map=itself)
    return job.result().to_arrow()


def touch(folder, *names):
    for name in names:
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text("no table\n")


@pytest.fixture
def sales(tmp_path):
    folder = tmp_path / "sales"
    parquet.write_to_dataset(pa.Table.from_pylist(ROWS), folder, partition_cols=["year", "code"])
    touch(folder, "_SUCCESS", "._SUCCESS.crc")
    return folder


@pytest.mark.parametrize("form", ["{}", "{}/*", "{}/**", "local://{}/", "local://{}/*"])
def test_a_folder_has_each_row_once_with_its_partition_columns(sales, form):
    assert ROWS == read(form.format(sales)).sort_by("n").to_pylist()


@pytest.mark.parametrize("form", ["{}", "file://{}", "local://{}", "local://{}*", "year=*/*/*"])
def test_single_files_and_patterns_have_only_their_own_columns(sales, form, monkeypatch):
    monkeypatch.chdir(sales)
    file = next(sales.glob("year=2025/*/*"))
    assert ["n"] == read(form.format(file)).column_names


@pytest.mark.ci
def test_only_partition_columns_can_be_asked_for(sales):
    found = read(sales, reader=partial(parquet_reader, columns=["code"]))
    assert ["007", "007", "a/b"] == sorted(found["code"].to_pylist())


@pytest.mark.ci
def test_a_pushed_folder_keeps_its_columns_and_single_files_are_refused(sales, cluster):
    DDFS(cluster).push("sales", sales)
    reader = partial(parquet_reader, text_partitions=["code"])
    assert ROWS == read("tag://sales", reader=reader, peer=cluster).sort_by("n").to_pylist()
    with pytest.raises(BadInput, match="without its partition columns, year=2025/code=007"):
        DDFS(cluster).push("files", sorted(sales.rglob("*.parquet")))


@pytest.mark.ci
def test_a_pushed_column_with_digits_and_text_is_text(sales, cluster):
    DDFS(cluster).push("mixed", sales)
    assert ROWS == read("tag://mixed", peer=cluster).sort_by("n").to_pylist()
    for source in (sales, "tag://mixed"):
        with pytest.raises(BadInput, match=r"text_partitions names 'cdoe'.* are year, code"):
            read(source, reader=partial(parquet_reader, text_partitions=["cdoe"]), peer=cluster)


@pytest.mark.ci
def test_a_custom_reader_gets_an_error_advising_text_partitions(sales):
    def own(fd, size, url, params):
        return parquet_reader(fd, size, url)

    (sales / "year=2025/code=007").rename(sales / "year=2025/code=7")
    with pytest.raises((BadInput, BadRecord), match=r"pass text_partitions=\['code'\]"):
        read(sales, reader=own)


@pytest.mark.ci
@pytest.mark.parametrize(
    ("names", "reason"),
    [
        (["a.parquet", "_delta_log/0.json"], "is a table of Delta Lake"),
        (["a.parquet", "old/b.parquet"], "is a directory"),
        (["a.parquet", "notes.txt"], "is a directory"),
        (["_SUCCESS", "year=1/part-0.csv"], r"partition columns such as year=1.*/\*/\*"),
    ],
)
def test_folders_that_would_be_read_wrongly_are_refused(tmp_path, names, reason):
    touch(tmp_path, *names)
    with pytest.raises(BadInput, match=reason):
        read(tmp_path)


@pytest.mark.ci
def test_a_folder_of_texts_that_spark_wrote_is_an_input(tmp_path):
    touch(tmp_path, "_SUCCESS", "part-00000", ".part-00000.crc", "_temporary/0/part-00001")
    job = Job("lines").run(runner="inline", input=[tmp_path], map=lambda line, _: [(line, 1)])
    assert [("no table\n", 1)] == list(job.result())


@pytest.mark.ci
def test_an_unknown_column_is_an_error_outside_a_job(tmp_path, monkeypatch):
    parquet.write_table(pa.table({"n": [1], "at": [{"x": 1, "y": 2}]}), tmp_path / "a")
    found = read(tmp_path / "a", reader=partial(parquet_reader, columns=["at.y", "n"]))
    assert [{"at": {"y": 2}, "n": 1}] == found.to_pylist()
    monkeypatch.setattr("peerdisco.spec.running_task.RUNNING.facts", None)  # of other tests' tasks
    with (tmp_path / "a").open("rb") as file, pytest.raises(BadRow, match="a has no column 'm'"):
        list(parquet_reader(file, url="a", columns=["n", "m"]))


@pytest.mark.ci
@pytest.mark.parametrize("ids", [range(10, 15), range(9, 0, -2), range(0)], ids=str)
def test_an_index_that_pandas_stores_as_a_range_is_a_column(tmp_path, ids):
    pd = pytest.importorskip("pandas")
    frame = pd.DataFrame({"n": range(len(ids))}, pd.RangeIndex(ids, name="id"))
    frame.to_parquet(tmp_path / "a")
    frame.to_feather(tmp_path / "b", chunksize=2)
    expected = {"n": list(frame["n"]), "id": list(ids)}
    assert expected == read(tmp_path / "b", reader=arrow_reader).to_pydict()
    for columns in (None, ["id"], ["n"], ["id", "n"]):
        found = read(tmp_path / "a", reader=partial(parquet_reader, batch_rows=2, columns=columns))
        wanted = [(name, expected[name]) for name in columns or expected]
        assert wanted == list(found.to_pydict().items())
    with (tmp_path / "a").open("rb") as file:
        assert frame.equals(pd.concat(b.to_pandas() for b in parquet_reader(file, batch_rows=2)))


@pytest.mark.ci
def test_a_default_or_stale_range_index_is_not_read_as_a_column(tmp_path):
    frame = pytest.importorskip("pandas").DataFrame({"n": [5, 7, 8]})
    frame.to_parquet(tmp_path / "a")
    parquet.write_table(pa.Table.from_pandas(frame.rename_axis("id")).slice(1), tmp_path / "b")
    assert ["n"] == read(tmp_path / "a", tmp_path / "b").column_names


def test_a_table_without_rows_keeps_its_columns(tmp_path):
    schema = pa.schema({"n": pa.int8(), "name": pa.string()})
    parquet.write_table(schema.empty_table(), tmp_path / "a")
    pa.ipc.new_file(tmp_path / "b", schema).close()
    job = Job("empty").run(
        runner="inline", input=[tmp_path / "a"], map_reader=parquet_reader, map=itself
    )
    assert schema == job.result().to_arrow().schema
    assert schema == read(tmp_path / "b", reader=arrow_reader).schema
    assert schema == read(*job.wait(), reader=arrow_reader).schema
