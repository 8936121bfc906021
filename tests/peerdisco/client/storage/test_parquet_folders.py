"""Other libraries read the Parquet that a job has written to a tag."""

import io
import os
from http.client import HTTPConnection
from unittest.mock import call, patch
from urllib.parse import urlsplit
from urllib.request import build_opener, proxy_bypass

import pytest

from peerdisco import Columns, Job
from peerdisco.client import BadInput
from peerdisco.client.storage import parquet_folders
from peerdisco.host.free_ports import free_ports

pa = pytest.importorskip("pyarrow")
parquet = pytest.importorskip("pyarrow.parquet")


def write(files, tag, parts):
    """Write ten numbers in each part, and return all of them."""

    def ten(line, params):
        yield Columns(pa.table({"n": range(int(line), int(line) + 10)}))

    Job("parts", files.ddfs.cluster).run(
        input=[f"raw://{10 * part}" for part in range(parts)],
        map=ten,
        output=f"tag://{tag}",
        output_format="parquet",
        runner="inline",
    ).wait()
    return list(range(10 * parts))


def numbers(files, path):
    return parquet.read_table(path, filesystem=files)["n"].to_pylist()


@pytest.mark.parametrize("parts", [1, 3])
def test_libraries_open_the_tag_in_one_line(files, parts):
    names = "pandas", "dask.dataframe", "duckdb", "polars"
    pandas, dask, duckdb, polars = map(pytest.importorskip, names)
    expected, options = write(files, "out:pq", parts), {"storage_options": files.storage_options}
    assert expected == numbers(files, "out/pq")
    assert expected == list(pandas.read_parquet("ddfs://out/pq", **options).n)
    assert expected == list(pandas.concat(map(pandas.read_parquet, files.ddfs.pull("out:pq"))).n)
    with duckdb.connect() as database:
        database.register_filesystem(files)
        assert expected == [n for (n,) in database.sql("from 'ddfs://out/pq/*.parquet'").fetchall()]
    for url in ("ddfs://out/pq/*.parquet", "ddfs://out/pq"):
        assert expected == list(dask.read_parquet(url, **options).compute(scheduler="sync").n)
    frame = polars.scan_parquet(files.ddfs.http_urls("out:pq"))
    assert ["n"] == frame.collect_schema().names()
    assert expected == frame.collect()["n"].to_list()


@pytest.mark.quick
def test_a_pattern_finds_each_row_of_several_tags_once(files):
    expected = write(files, "days:1", 2) + write(files, "days:2@parquet", 1)
    files.pipe_file("days/notes", b"text")
    for pattern in ("days/*/*.parquet", "days/**/*.parquet"):
        assert expected == numbers(files, files.glob(pattern))
    tags = ["days/1", "days/2.parquet", "days/notes"]
    assert tags == files.glob("days/*") == files.find("days") == files.ls("days", detail=False)
    assert files.cat("days/2.parquet").startswith(b"PAR1")
    files.ddfs.setattr("days:1", "ddfs:read-token", "secret")
    with pytest.raises(BadInput, match="cannot search days/1"):
        files.glob("days/*/*.parquet")


def test_child_tags_are_not_read_as_part_of_the_parent_table(files):
    expected = write(files, "sales", 2)
    write(files, "sales:sums", 1)
    assert ["sales/sums"] == files.ls("sales", detail=False) == files.glob("sales/*")
    with pytest.raises(BadInput, match=r"/\*\.parquet"):
        numbers(files, "sales")
    assert expected == numbers(files, files.glob("sales/*.parquet"))


@pytest.mark.quick
def test_the_tag_is_copied_moved_and_deleted_as_a_whole(files, tmp_path):
    expected = write(files, "a:t", 2)
    first, _ = files.ls("a/t", detail=False)
    with pytest.raises(PermissionError, match="as a whole"):
        files.rm(first, recursive=True)
    for number, (source, inner) in enumerate([("a", "t"), ("a/t", ""), ("a/t/*", "")]):
        files.get(source, str(tmp_path / str(number)), recursive=True)
        assert expected == numbers(None, tmp_path / str(number) / inner)
    assert sum(one.stat().st_size for one in (tmp_path / "1").iterdir()) == files.du("a/t")
    write(files, "b", 3)
    files.copy("a/t", "b")
    files.mv("b", "c", recursive=True)
    files.rm("a/t")
    assert (["c"], expected) == (files.find(""), numbers(files, "c"))
    assert not files.exists(first)


@pytest.mark.ci
def test_pushed_files_appear_as_a_folder_unless_a_name_is_duplicated(files, tmp_path):
    paths = [tmp_path / "a b.parquet", tmp_path / "c.parquet"]
    for number, path in enumerate(paths):
        parquet.write_table(pa.table({"n": [number]}), path)
    files.ddfs.push("t", paths)
    assert [0, 1] == numbers(files, "t")
    files.ddfs.push("t", paths[:1])
    assert [] == files.glob("t/*")


@pytest.mark.ci
def test_a_long_folder_is_not_listed_for_each_file(files, monkeypatch):
    monkeypatch.setattr(parquet_folders, "LONG_FILES_MIN", 2)
    monkeypatch.setattr(parquet_folders, "LONG_FOLDER_S", 1e6)
    for parts in (2, 3):
        expected, paths = write(files, "t", parts), files.glob("t/*")
        with patch.object(files.ddfs, "get", wraps=files.ddfs.get) as get:
            assert expected == numbers(files, paths)
        assert call("t") not in get.mock_calls


@pytest.mark.ci
def test_a_folder_counts_in_the_size_of_its_directory(files):
    write(files, "out:t", 2)
    size = sum(map(len, files.cat("out/t/*").values()))
    assert 0 < size == files.du("out") == files.du("out/t") == files.du("out/t", withdirs=True)


@pytest.mark.quick
def test_a_pulled_file_seeks_like_a_local_one(files):
    local = io.BytesIO(bytes(range(251)) * 4000)
    files.pipe_file("t", local.getvalue())
    for file in files.ddfs.pull("t"):
        for move in [(-5, 2), (3, 0), (600_000, 1), (9, 2), (0, 2), (0, 0)]:
            assert (local.seek(*move), local.read(9)) == (file.seek(*move), file.read(9))
            assert (local.tell(), 1_004_000) == (file.tell(), len(file))


@pytest.mark.quick
def test_urls_serve_ranges_and_need_their_secret(files):
    files.pipe_file("t", b"0123456789")
    [url] = map(urlsplit, files.ddfs.http_urls("t"))

    def get(wanted, path=url.path):
        connection = HTTPConnection(url.netloc)
        connection.request("GET", path, headers={"Range": f"bytes={wanted}"} if wanted else {})
        with connection.getresponse() as response:
            return response.read() if response.status < 400 else response.status

    expected = {"": b"0123456789", "2-3": b"23", "8-": b"89", "9-99": b"9", "-1": b"9", "10-": 416}
    assert expected == {wanted: get(wanted) for wanted in expected}
    assert 404 == get("", "/" + "0" * 32 + url.path[33:])


@pytest.mark.quick
@pytest.mark.parametrize("exempt", [{}, {"NO_PROXY": "example.invalid"}])
def test_urls_pass_by_the_proxy_of_the_program(files, exempt):
    files.pipe_file("t", b"0123456789")
    others = {name: one for name, one in os.environ.items() if "proxy" not in name.lower()}
    proxy = f"http://127.0.0.1:{free_ports('127.0.0.1', 1)[0]}"
    with patch.dict(os.environ, others | exempt | {"http_proxy": proxy}, clear=True):
        [url] = files.ddfs.http_urls("t")
        with build_opener().open(url) as response:
            assert b"0123456789" == response.read()
        assert all(map(proxy_bypass, exempt.values()))


@pytest.mark.ci
def test_chunks_have_no_urls(ddfs, tmp_path):
    (tmp_path / "a.txt").write_text("line\n")
    ddfs.chunk("t", [tmp_path / "a.txt"])
    with pytest.raises(BadInput, match="not stored as a whole file"):
        ddfs.http_urls("t")
