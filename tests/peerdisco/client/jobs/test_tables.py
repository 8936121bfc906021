"""Results that are tables, and jobs that go on with them."""

from functools import partial

import pytest

from peerdisco import BadInput, Columns, Job, result_iterator
from peerdisco.functions import arrow_reader, parquet_reader

pytestmark = pytest.mark.ci

pa = pytest.importorskip("pyarrow")
parquet = pytest.importorskip("pyarrow.parquet")

ROWS = {
    "user": ["ada", "Zoë", None, "ada"],
    "n": [1, 2, 3, 4],
    "city": ["Oslo", None, "Rom", "Oslo"],
}


def by_user(batch, params):
    yield Columns(batch, "user")


def same(records, params):
    yield Columns(records.to_arrow(), "user")


run = partial(Job("tables").run, runner="inline", map=by_user, reduce=same, partitions=3)


@pytest.fixture
def job(tmp_path):
    parquet.write_table(pa.table(ROWS), tmp_path / "a.parquet")
    return run(input=[tmp_path / "a.parquet"], map_reader=parquet_reader)


def rows(table):
    return sorted(map(tuple, map(dict.values, table.to_pylist())), key=str)


def test_results_are_rows_or_one_table(job, tmp_path):
    expected = rows(pa.table(ROWS))
    pairs = result_iterator(job.wait())
    assert expected == sorted(((key, *values) for key, values in pairs), key=str)
    table = job.result().to_arrow()
    assert list(ROWS) == table.column_names
    assert expected == rows(table)
    assert ["a", "b", "c"] == job.result().to_arrow(["a", "b", "c"]).column_names
    with pytest.raises(
        BadInput, match="the result has 3 columns: user, n, city; got 2 names: a, b"
    ):
        job.result().to_arrow(["a", "b"])


def test_a_misspelt_column_name_is_refused_instead_of_renaming_columns(job, tmp_path):
    with pytest.raises(BadInput, match=r"no column 'usr'.* would call 'user' 'n'"):
        job.result().save(tmp_path / "a.csv", columns=["n", "usr", "city"])
    assert ["who", "n", "city"] == job.result().to_arrow(["who", "n", "city"]).column_names


def test_saved_tables_have_their_own_columns(job, tmp_path):
    job.result().save(tmp_path / "b.parquet")
    assert rows(pa.table(ROWS)) == rows(parquet.read_table(tmp_path / "b.parquet"))
    job.result().save(tmp_path / "b.csv")
    header, *lines = (tmp_path / "b.csv").read_text().splitlines()
    assert "user,n,city" == header
    assert {"ada,1,Oslo", "ada,4,Oslo"} < set(lines)


def test_another_job_reads_tables_or_rows(job):
    def size(batch, params):
        yield "rows", batch.num_rows

    batches = Job("sizes").run(runner="inline", input=job.wait(), map_reader=arrow_reader, map=size)
    assert 4 == sum(count for _, count in batches.result())
    again = Job("rows").run(runner="inline", input=job.wait(), map=lambda row, params: [row])
    assert {("ada", (1, "Oslo")), ("ada", (4, "Oslo"))} < set(again.result())


def test_to_arrow_refuses_results_that_mix_pairs_and_tables(tmp_path):
    parquet.write_table(pa.table(ROWS), tmp_path / "a.parquet")

    def either(records, params):
        table = records.to_arrow()
        yield ("some", "rows") if "ada" in table["user"].to_pylist() else Columns(table)

    job = run(input=[tmp_path / "a.parquet"], map_reader=parquet_reader, reduce=either)
    with pytest.raises(BadInput, match="some tasks have yielded Columns, and others"):
        job.result().to_arrow()


def test_without_pyarrow_the_extra_is_named(job, monkeypatch):
    urls = job.wait()
    for name in ("tables", "stored"):
        monkeypatch.setitem(__import__("sys").modules, f"peerdisco.dataflow.columns.{name}", None)
    with pytest.raises(ImportError, match=r"pip install '\.\[arrow\]'"):
        Columns({"a": [1]})
    with pytest.raises(ImportError, match=r"pip install '\.\[arrow\]'"):
        list(result_iterator(urls))
