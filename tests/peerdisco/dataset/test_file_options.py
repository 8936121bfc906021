"""The options of `read`, folders, Arrow files, JSON output, and the advice of refusals."""

import gzip
import io
import json
import zipfile
from datetime import date

import pytest

duckdb = pytest.importorskip("duckdb")

import pyarrow as pa  # noqa: E402
from pyarrow import parquet  # noqa: E402

from peerdisco import BadInput, BadJob, BadQuery, from_items, read  # noqa: E402
from peerdisco.dataflow.writing import texts  # noqa: E402
from peerdisco.dataset.sources.csv import source as csv_source  # noqa: E402

pytestmark = pytest.mark.ci

HERE = {"runner": "inline"}
TABLE = pa.table({"id": [1, 2], "city": pa.array(["Oslo", None]).dictionary_encode()})


@pytest.fixture
def put(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)

    def put_file(name, content):
        (path := tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(content.encode() if isinstance(content, str) else content)
        return name

    return put_file


def columns(dataset, **options):
    return dataset.collect(**HERE, **options).to_arrow().to_pydict()


def encode(table, open_writer, **options):
    file = io.BytesIO()
    with open_writer(file, table.schema, **options) as writer:
        writer.write_table(table)
    return file.getvalue()


def zipped(*names):
    file = io.BytesIO()
    with zipfile.ZipFile(file, "w") as archive:
        for name in names:
            archive.writestr(name, "<a/>")
    return file.getvalue()


@pytest.mark.parametrize("width", [1, 3, 11])
def test_columns_without_a_header_are_named_as_in_duckdb(put, width):
    path = put("a.csv", "".join(",".join([digit] * width) + "\n" for digit in "123"))
    with pytest.raises(BadInput, match="pass header=False"):
        read(path)
    expected = duckdb.read_csv(path, header=False).to_arrow_table().to_pydict()
    assert expected == columns(read(path, header=False))


@pytest.mark.quick
def test_without_a_header_all_files_need_the_same_columns(put):
    put("0.csv", "")
    put("1.csv", "title\na;b\n")
    assert {"column0": ["a"], "column1": ["b"]} == columns(read("./*.csv", header=False, skip=1))
    put("2.csv", "title\na;b;c\n")
    with pytest.raises(Exception, match="3 fields, but there are 2 columns"):
        columns(read("./*.csv", header=False, skip=1))


def test_thousands_settles_ambiguous_numbers(put):
    path = put("a.csv", 'n,day\n"6,718",13.01.2026\n12,14.01.2026\n')
    with pytest.raises(BadQuery, match="thousands= decides"):
        columns(read(path))
    days = [date(2026, 1, 13), date(2026, 1, 14)]
    assert {"n": [6718, 12], "day": days} == columns(read(path, thousands=","))
    assert {"n": [6.718, 12], "day": days} == columns(read(path, thousands="."))


@pytest.mark.quick
def test_a_number_that_contradicts_thousands_is_not_guessed(put, monkeypatch):
    path = put("a.csv", "n;m\n" + "1;1\n" * 5 + "1,234;1,234\n1,5;2\n")
    with pytest.raises(BadQuery, match="'n' has values such as"):
        columns(read(path, thousands=","))
    monkeypatch.setattr(csv_source, "SAMPLE_ROWS", 5)
    assert 1234 in columns(read(path, thousands=",").select("m"))["m"]
    with pytest.raises(Exception, match="'1,5' does not fit"):
        columns(read(path, thousands=","))


def test_null_values_apply_to_all_columns_and_rows(put, monkeypatch):
    path = put("a.csv", "n,name\n" + "1,a\n" * 5 + '2,NA\n - ,"-"\n-999,null\n')
    with pytest.raises(BadQuery, match=r"with null_values=\['-'\]"):
        columns(read(path).sort("n"))
    expected = {"n": [*[1] * 5, 2, None, None], "name": [*"aaaaa", None, None, "null"]}
    assert expected == columns(read(path, null_values=["NA", "-", "-999"]))
    monkeypatch.setattr(csv_source, "SAMPLE_ROWS", 5)
    assert expected == columns(read(path, null_values=["NA", "-", "-999"]))
    with pytest.raises(Exception, match="For a missing value, pass null_values="):
        columns(read(path))


@pytest.mark.quick
@pytest.mark.parametrize(
    ("options", "advice"),
    [
        ({"sep": ";"}, "use delimiter="),
        ({"na_values": ["-"]}, "use null_values="),
        ({"sheet_name": "a"}, "use sheet="),
        ({"dtype": str}, "use schema="),
        ({"encodin": "cp1252"}, "did you mean encoding"),
        ({"header": 2}, "pass skip=2"),
        ({"skip": [1]}, "number of lines"),
        ({"thousands": " "}, "recognized without it"),
        ({"null_values": [-999]}, "list of strings"),
        ({"null_values": {"a": "-"}}, "list of strings"),
        ({"sheet": ["a"]}, "one sheet"),
        ({"sheet": "a"}, "sheet is for the format excel"),
        ({"format": "xlsx"}, "use 'excel'"),
        ({"format": "text", "skip": 1}, "pass the format 'csv' too"),
    ],
)
def test_other_spellings_get_a_hint(put, options, advice):
    with pytest.raises((TypeError, ValueError, BadInput), match=advice):
        read(put("a.csv", "a\n1\n"), **options)


def test_a_folder_is_read_at_any_depth_and_listed_for_each_action(put):
    for name in ".DS_Store", "desktop.ini", "__MACOSX/._1.csv", ".git/a.csv":
        put(f"in [2026]/{name}", b"\x00")
    put("in [2026]/1.csv", "n\n1\n")
    put("in [2026]/old/2.CSV.gz", gzip.compress(b"n\n2\n"))
    folder = read("in [2026]")
    assert {"n": [1, 2]} == columns(folder)
    put("in [2026]/_3.csv", "n\n3\n")
    assert {"n": [1, 3, 2]} == columns(folder)
    put("in [2026]/README.md", "Sales")
    with pytest.raises(BadInput, match="several formats") as refusal:
        read("in [2026]", "csv")
    assert 2 == read(str(refusal.value).split("'")[1]).count(**HERE)
    assert 4 == read("in [2026]", "files").count(**HERE)


@pytest.mark.quick
@pytest.mark.parametrize(("data", "stray"), [("a.csv", "a.csv.bak"), ("a.jsonl", "meta.json")])
def test_a_stray_file_in_a_folder_is_not_taken_for_data(put, data, stray):
    put(f"in/{data}", "{}\n")
    put(f"in/{stray}", "{}\n")
    with pytest.raises(BadInput, match="several formats"):
        read("in")


@pytest.mark.quick
def test_a_query_cannot_write_into_the_folder_that_it_reads(put):
    put("in/a.csv", "n\n1\n")
    with pytest.raises(BadJob, match="its next run would read these rows too"):
        read("in").write("in/out/all.csv", **HERE)


@pytest.mark.quick
def test_parquet_in_plain_subfolders(put, tmp_path):
    for month in "01", "02":
        put(f"t/2020/{month}/a.parquet", encode(TABLE, parquet.ParquetWriter))
    put("t/2020/02/_SUCCESS", "")
    (tmp_path / "t/2020/loop").symlink_to(tmp_path / "t")
    assert [1, 2, 1, 2] == columns(read("t"))["id"]
    put("t/2020/01/_delta_log/0.json", "{}")
    with pytest.raises(BadInput, match="Delta Lake"):
        read("t")
    (tmp_path / "empty").mkdir()
    with pytest.raises(BadInput, match="has no files"):
        read("empty")


def test_arrow_files_and_streams_are_told_apart_by_content(put):
    zstd = pa.ipc.IpcWriteOptions(compression="zstd")
    other = pa.table({"ID": [2.5], "tags": pa.array([["a"]], pa.large_list(pa.string_view()))})
    put("t/1.feather", encode(TABLE, pa.ipc.new_file, options=zstd))
    put("t/2.arrow", encode(other, pa.ipc.new_stream))
    put("t/3.ipc", encode(TABLE[:0], pa.ipc.new_file))
    expected = {"id": [1, 2, 2.5], "city": ["Oslo", None, None], "tags": [None, None, ["a"]]}
    assert expected == columns(read("t"))
    assert ["1", "2"] == columns(read("t/1.feather", schema={"id": str}))["id"]
    assert 0 == read("t/3.ipc").count(**HERE)


@pytest.mark.quick
def test_the_categories_of_polars_are_strings(put):
    names = pa.DictionaryArray.from_arrays([1, None], pa.array(["a", "b"], pa.string_view()))
    path = put("a.ipc", encode(pa.table({"name": names}), pa.ipc.new_file))
    assert {"name": ["b", None]} == columns(read(path))
    with pytest.raises(BadQuery, match="does not fit"):
        columns(read(path, schema={"name": int}))


@pytest.mark.quick
def test_arrow_geometries_are_pointed_out(put):
    field = pa.field("shape", "binary", metadata={"ARROW:extension:name": "geoarrow.wkb"})
    path = put("a.arrows", encode(pa.table([[b"1"]], pa.schema([field])), pa.ipc.new_stream))
    with pytest.warns(UserWarning, match="loses the geometry type of 'shape'"):
        read(path)
    assert {"shape": [b"1"]} == columns(read(path, schema={"shape": bytes}))


@pytest.mark.quick
@pytest.mark.parametrize(
    ("content", "problem"),
    [
        (encode(TABLE, pa.ipc.new_file)[:-20], "not a whole Arrow"),
        (b"a,b\n1,2\n", "not a whole Arrow"),
        (gzip.compress(encode(TABLE, pa.ipc.new_file)), "unpack it"),
        (encode(TABLE.rename_columns(["a", "a"]), pa.ipc.new_file), "two columns of the same"),
    ],
    ids=["truncated", "text", "compressed", "duplicates"],
)
def test_an_invalid_arrow_file_is_refused(put, content, problem):
    with pytest.raises(BadInput, match=problem):
        read(put("a.arrow", content))


@pytest.mark.parametrize("writer", [parquet.ParquetWriter, pa.ipc.new_file, pa.ipc.new_stream])
def test_a_binary_table_needs_no_extension(put, writer):
    path = put("download", encode(TABLE, writer))
    assert [1, 2] == columns(read(path))["id"]
    with pytest.raises(BadInput, match=r"pass the format '(arrow|parquet)'"):
        read(path, "csv")


@pytest.mark.quick
@pytest.mark.parametrize(
    ("content", "advice"),
    [
        (b"\x89PNG\r\n\x1a\n\x00\x00", "a binary file"),
        (gzip.compress(b"\x00\x01\x02"), "a binary file"),
        (b"SQLite format 3\x00", "use read_sql"),
        (zipped("mimetype", "content.xml"), "save it as .xlsx"),
        (zipped("xl/workbook.bin"), "save it as .xlsx"),
        (zipped("a.csv", "b.csv"), r"a\.bin.*Unpack it first"),
        (b' [{"a": 1}]', r"read\(\.\.\., 'json'\)"),
    ],
    ids=["image", "compressed", "sqlite", "ods", "xlsb", "archive", "json"],
)
def test_only_text_is_advised_to_be_csv(put, content, advice):
    with pytest.raises(BadInput, match=advice) as refusal:
        read(put("a.bin", content))
    assert "'csv'" not in str(refusal.value)


@pytest.mark.parametrize("count", [0, 1, 5])
def test_json_is_written_as_one_array_in_a_new_folder(put, tmp_path, monkeypatch, count):
    monkeypatch.setattr(texts, "ROWS_MAX", 2)
    rows = [{"n": n, "text": "ü\n,\u2028", "x": [0.5, None]} for n in range(5)]
    from_items(rows).filter(f"n < {count}").write("new/folder/out.json", **HERE)
    assert rows[:count] == json.loads((tmp_path / "new/folder/out.json").read_bytes())
    assert rows[:count] == list(read("new").collect(**HERE))


@pytest.mark.quick
def test_a_write_that_cannot_work_is_refused_before_it_runs(put, tmp_path):
    rows = from_items([{"n": 1}]).map(lambda _: 1 / 0)
    with pytest.raises(BadJob, match="pass the format 'jsonl'"):
        rows.write((tmp_path / "parts").as_uri(), "json", **HERE)
    with pytest.raises(BadJob, match="cannot create the folder"):
        rows.write(f"{put('file', '')}/out.csv", **HERE)


@pytest.mark.quick
def test_a_path_may_start_in_the_home_folder(put, tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    from_items([{"n": 1}]).write("~/out.json", **HERE)
    assert {"n": [1]} == columns(read("~/out.json")) == columns(read("home/out.json"))
