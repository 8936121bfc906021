"""pandas, pyarrow, Dask and DuckDB read and write tags, where they are installed."""

import fsspec
import pytest

from peerdisco.client.filesystem import DDFSFileSystem

CSV, PARQUET = "ddfs://sales/2026.csv", "ddfs://sales/2026.parquet"
ROWS = 10_000
SUM = ROWS * (ROWS - 1) // 2


@pytest.fixture
def frame(three, monkeypatch):
    """The contents of the tags."""
    pandas = pytest.importorskip("pandas")
    monkeypatch.setenv("PEERDISCO", three[0].http)
    fsspec.register_implementation("ddfs", DDFSFileSystem, clobber=True)
    frame = pandas.DataFrame({"word": [f"w{n % 100}" for n in range(ROWS)], "n": range(ROWS)})
    frame.to_csv(CSV, index=False)
    frame.to_parquet(PARQUET)
    return frame


@pytest.mark.quick
def test_pandas_and_pyarrow_read_from_ddfs(frame):
    pandas, parquet = pytest.importorskip("pandas"), pytest.importorskip("pyarrow.parquet")
    assert pandas.read_csv(CSV).equals(frame)
    assert pandas.read_parquet(PARQUET, columns=["n"])["n"].sum() == SUM
    files = fsspec.filesystem("ddfs")
    assert parquet.read_table(PARQUET.removeprefix("ddfs://"), filesystem=files).num_rows == ROWS


def test_dask_reads_from_ddfs(frame):
    dataframe = pytest.importorskip("dask.dataframe")
    for read in (dataframe.read_csv(CSV), dataframe.read_parquet(PARQUET)):
        assert read["n"].sum().compute(scheduler="synchronous") == SUM


def test_duckdb_reads_and_writes_ddfs(frame):
    con = pytest.importorskip("duckdb").connect()
    con.register_filesystem(fsspec.filesystem("ddfs"))
    assert con.execute(f"select sum(n) from read_parquet('{PARQUET}')").fetchone() == (SUM,)
    assert con.execute(f"select count(distinct word) from '{CSV}'").fetchone() == (100,)
    con.execute("copy (select 1 as a) to 'ddfs://sales/out.csv'")
    assert con.execute("select a from 'ddfs://sales/out.csv'").fetchone() == (1,)
