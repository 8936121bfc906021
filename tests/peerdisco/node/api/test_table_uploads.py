"""Files that are pushed or uploaded to a table that a job has written."""

import io
import json
from urllib.request import Request, urlopen

import pandas as pd
import pyarrow as pa
import pytest
from pyarrow import parquet

from peerdisco import DDFS, Refused, from_items, read

OLD = {"id": 1, "name": "a"}


def encode(**columns):
    parquet.write_table(pa.table(columns), file := io.BytesIO())
    return file.getvalue()


class Table:
    def __init__(self, node, name):
        self.name, self.url = name, f"tag://{name}"
        self.address = node.address
        self.ddfs = DDFS(node.address)

    def write(self, row, **options):
        options = {"format": "parquet", **options}
        from_items([row]).write(self.url, **options)

    def push(self, data, name="new.parquet", **options):
        return self.ddfs.push(self.name, [(io.BytesIO(data), name)], **options)

    def get(self, path, body=None):
        url = f"http://{self.address}/api/v1/tags/{self.name}/{path}"
        with urlopen(Request(url, body, {"X-Peerdisco": "1"}), timeout=60) as response:
            return response.read()

    def rows(self):
        downloaded = list(map(json.loads, self.get("download?format=jsonl").splitlines()))
        assert sorted(downloaded, key=str) == sorted(read(self.url).collect(), key=str)
        return sorted(downloaded, key=lambda row: row["id"])


@pytest.fixture
def table(whole_node, monkeypatch):
    monkeypatch.setenv("PEERDISCO", whole_node.address)
    yield Table(whole_node, "table")
    whole_node.clear()


def test_a_file_that_does_not_fit_is_refused(table):
    table.write(OLD)
    good = encode(id=[2], name=["b"])
    for data, name, reason in [
        (encode(id=["2"], name=["b"]), "a.parquet", "'id' is string, but the table's is int64"),
        (encode(id=[2.5], name=["b"]), "a.parquet", "'id' is double"),
        (encode(id=[2], other=["b"]), "a.parquet", "no column 'other'"),
        (good[:-9], "a.parquet", "not a whole Parquet file"),
        (good[:4] + bytes(40) + good[44:], "a.parquet", "a.parquet does not fit"),
        (b"id,name\n2,b\n", "a.csv", "only Parquet files"),
    ]:
        with pytest.raises(Refused, match=reason):
            table.push(data, name)
    assert table.rows() == [OLD]


def test_tables_with_partitions_or_of_text_refuse_uploads(table):
    table.write(OLD, partition_by=["name"])
    with pytest.raises(Refused, match=r"partitioned by name.*mode='append'"):
        table.push(encode(id=[2], name=["b"]))
    table.write(OLD, format="csv", mode="replace")
    with pytest.raises(Refused, match="only a Parquet table"):
        table.push(b"other\n2\n", "a.csv")


@pytest.mark.ci
def test_an_uploaded_file_becomes_a_part_that_later_writes_accept(table):
    table.write(OLD)
    data = encode(name=["b"], id=pa.array([2], pa.int32()))
    with pytest.raises(match="may have a file's rows without the file"):
        table.push(data, update=True)
    table.push(data, replicas=1)
    assert table.push(data, update=True).left_out == ["new.parquet"]
    assert table.get("files/new.parquet") == data
    with pytest.raises(match="appended or updated"):
        table.write(OLD)
    table.get("files?name=more.parquet", encode(id=[30]))
    table.get("files?name=more.parquet&existing=replace", encode(id=[3]))
    table.write({"id": 4, "name": "d"}, mode="append")
    table.write({"id": 2, "name": "B"}, mode="upsert", key=["id"])
    assert [tuple(row.items()) for row in table.rows()] == [
        (("id", number), ("name", name)) for number, name in enumerate(["a", "B", None, "d"], 1)
    ]


def test_a_table_with_an_upload_of_an_earlier_release_is_whole(table):
    table.write(OLD)
    _, entries = table.ddfs.push("other", [(io.BytesIO(encode(id=[2], name=["b"])), "b.parquet")])
    table.ddfs.put(table.name, [*entries, *table.ddfs.get(table.name).urls])
    # pandas stores such an index only in the footer.
    table.push(pd.DataFrame({"name": ["c"]}, pd.RangeIndex(3, 4, name="id")).to_parquet())
    assert [row["id"] for row in table.rows()] == [1, 2, 3]
