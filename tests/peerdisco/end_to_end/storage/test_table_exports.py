"""A tag of Parquet parts is one table in previews, downloads and its page, as it is for `read`."""

import datetime as dt
import io
from urllib.request import urlopen

import pytest

pytest.importorskip("duckdb")

import pyarrow as pa
from pyarrow import parquet

from peerdisco import DDFS, from_items, read
from peerdisco.dataflow.columns.folders import NOTE, note_of
from tests.peerdisco.end_to_end.downloads import Web

pytestmark = pytest.mark.ci


@pytest.fixture
def web(three):
    return Web(three[1])


def test_downloads_have_the_partition_columns_from_the_first_part_on(cluster, web, tmp_path):
    rows = [{"zip": "007", "n": 1}, {"zip": "<b>/ü", "n": 2}, {"zip": None, "n": 3}]
    options = {"partition_by": "zip", "mode": "append"}
    for added in (rows[:1], rows[1:]):
        from_items(added, peer=cluster).write("tag://table:days", **options)
        expected = list(read("tag://table:days", peer=cluster).collect())
        assert expected == web.lines("tags/table:days/download")
        whole = parquet.read_table(io.BytesIO(web.get("tags/table:days/download")))
        assert (expected, "table-days.parquet") == (whole.to_pylist(), web.saved_as)
        assert NOTE not in (whole.schema.metadata or {})
        preview = web.json("tags/table:days/preview")
        assert (["zip", "n"], len(expected)) == (preview["columns"], preview["row_count"])
    assert rows == sorted(expected, key=lambda row: row["n"])
    assert [["<b>/ü"], ["007"], [None]] == [one["values"] for one in preview["table"]["partitions"]]
    with urlopen(f"http://{web.node.http}/data/table:days") as response:
        page = response.read().decode()
    assert "<dt>Partitions</dt><dd>3</dd>" in page
    assert "&lt;b&gt;/ü" in page.partition('id="partitions"')[2]
    DDFS(cluster).download("table:days", tmp_path)
    assert rows == list(read(tmp_path).sort("n").collect(runner="inline"))


def part(number, folders, **columns):
    table = pa.table(columns)
    schema = pa.schema([("city", pa.string()), ("at", pa.timestamp("us")), *table.schema])
    file = io.BytesIO()
    noted = table.replace_schema_metadata({NOTE: note_of(schema, ["city", "at"])})
    parquet.write_table(noted, file)
    file.seek(0)
    return file, f"./{folders}/part-{number:05}-{number:08}-{number:016}-{number:08}.parquet"


@pytest.mark.quick
def test_parts_of_several_schemas_and_spellings_are_united(cluster, web):
    old = "city=Z%C3%BCrich/at=2026-03-05%2010%3A00%3A00.000000"
    new = "city=Zürich/at=2026-03-05 10%3A00%3A00"
    null = "city=__HIVE_DEFAULT_PARTITION__/at=__HIVE_DEFAULT_PARTITION__"
    parts = [
        part(1, old, n=[1] * 60, home=[{"zip": 1}] * 60, late=pa.nulls(60, pa.string())),
        part(2, new, n=[0.5], home=[{"zip": 2, "street": "x"}], late=[7], note=[None]),
        part(0, null, note=pa.nulls(0, pa.string())),
    ]
    DDFS(cluster).push("table:evolved", parts)
    preview = web.json("tags/table:evolved/preview")
    downloaded = web.parquet("tags/table:evolved/download")
    at = dt.datetime.fromisoformat("2026-03-05 10:00")
    assert {(at, None), (at, 7)} == {(row["at"], row["late"]) for row in downloaded}
    partition = {"values": ["Zürich", "2026-03-05 10:00:00"], "rows": 61, "files": 2}
    assert ([partition], 61) == (preview["table"]["partitions"], preview["row_count"])
    dataset = read("tag://table:evolved", peer=cluster)
    schema = [[field.name, str(field.type)] for field in dataset.schema]
    assert schema == preview["table"]["schema"]
    assert schema == [list(pair) for pair in zip(preview["columns"], preview["types"], strict=True)]
    assert list(dataset.collect()) == downloaded
