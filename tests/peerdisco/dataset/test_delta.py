"""Reading Delta tables. The tests write the log themselves where `deltalake` cannot."""

import base64
import json
import string
import struct
from datetime import UTC, date, datetime

import pytest

pytest.importorskip("duckdb", reason="needs duckdb")
pytest.importorskip("deltalake", reason="needs deltalake")

import pyarrow as pa
from deltalake import DeltaTable, write_deltalake
from pyarrow import parquet

from peerdisco import BadInput, BadJob, query, read

TO_Z85 = str.maketrans(
    string.ascii_uppercase + string.ascii_lowercase + "!#$%&()*+-;<=>?@^_`{|}~",
    string.ascii_lowercase + string.ascii_uppercase + ".-:+=^!/*?&<>()[]{}@%$#",
)


def rows_of(dataset):
    return sorted(dataset.collect(runner="inline").rows(), key=lambda row: row[0])


def commit(folder, *actions):
    log = folder / "_delta_log"
    log.mkdir(exist_ok=True)
    (log / f"{len(list(log.iterdir())):020}.json").write_text("\n".join(map(json.dumps, actions)))


def field(name, data_type="long", number=None):
    mapping = {"delta.columnMapping.id": number, "delta.columnMapping.physicalName": f"c{number}"}
    return {
        "name": name,
        "type": data_type,
        "nullable": True,
        "metadata": mapping if number else {},
    }


def create(folder, fields, feature, partitions=(), mapping="none"):
    versions = {"minReaderVersion": 3, "minWriterVersion": 7}
    metadata = {
        "id": "table",
        "format": {"provider": "parquet", "options": {}},
        "schemaString": json.dumps({"type": "struct", "fields": fields}),
        "partitionColumns": partitions,
        "configuration": {"delta.columnMapping.mode": mapping},
    }
    protocol = versions | {"readerFeatures": [feature], "writerFeatures": [feature]}
    commit(folder, {"protocol": protocol}, {"metaData": metadata})


def add(folder, path, deleted=(), **partition):
    action = {
        "path": path,
        "partitionValues": partition,
        "size": (folder / path).stat().st_size,
        "modificationTime": 0,
        "dataChange": True,
        "stats": json.dumps({"numRecords": parquet.read_metadata(folder / path).num_rows}),
    }
    if not deleted:
        return commit(folder, {"add": action})
    # A 64-bit Roaring bitmap with one array container.
    header = struct.pack("<IQIIIHHI", 1681511377, 1, 0, 12346, 1, 0, len(deleted) - 1, 16)
    bitmap = header + struct.pack(f"<{len(deleted)}H", *deleted)
    vector = {
        "storageType": "i",
        "pathOrInlineDv": base64.b85encode(bitmap, pad=True).decode().translate(TO_Z85),
        "sizeInBytes": len(bitmap),
        "cardinality": len(deleted),
    }
    return commit(folder, {"remove": action}, {"add": action | {"deletionVector": vector}})


@pytest.mark.quick
def test_each_version_has_its_own_rows_and_columns(tmp_path):
    write_deltalake(tmp_path, pa.table({"id": [1, 2]}))
    first = read(tmp_path)
    write_deltalake(tmp_path, pa.table({"id": [3], "x": ["a"]}), mode="append", schema_mode="merge")
    DeltaTable(tmp_path).delete("id = 1")
    assert [(2, None), (3, "a")] == rows_of(read(tmp_path.as_uri()))
    assert [(1,), (2,)] == rows_of(read(tmp_path, version=0)) == rows_of(first)
    DeltaTable(tmp_path).delete()
    assert ([], ["id", "x"]) == (rows_of(read(tmp_path)), read(tmp_path).columns)
    with pytest.raises(BadInput, match="version 9 of the Delta table"):
        read(tmp_path, version=9)


@pytest.mark.parametrize("is_url", [False, True])
def test_partitions_keep_their_values_and_are_pruned(tmp_path, nodes, is_url):
    folder = tmp_path / "my täble"
    shops = ["007", "a b/c=%20+*?#", "Zürich", None]
    days = [date(2026, 1, 1), None, date(2026, 1, 2), date(2026, 1, 2)]
    table = pa.table({"id": range(4), "shop": shops, "day": days})
    write_deltalake(folder, table, partition_by=["shop", "day"])
    DeltaTable(folder).create_checkpoint()
    sales = read(folder.as_uri() if is_url else folder, peer=nodes[0].address)
    assert table.to_pylist() == sorted(sales.collect(), key=lambda row: row["id"])
    for number, condition in enumerate(["shop = '007'", f"shop = '{shops[1]}' and day is null"]):
        assert "skip 3 of 4 files" in sales.filter(condition).explain()
        assert [(number,)] == rows_of(sales.filter(condition).select("id"))
    assert 0 == sales.filter("day > '2027-01-01'").count(runner="inline")


@pytest.fixture
def numbers(tmp_path):
    """Two partitions, whose files have the same name and ten row groups each."""
    create(tmp_path, [field("id"), field("part")], "deletionVectors", ["part"])
    for part in (0, 1):
        (tmp_path / str(part)).mkdir()
        table = pa.table({"id": range(1000 * part, 1000 * part + 1000)})
        parquet.write_table(table, tmp_path / f"{part}/data.parquet", row_group_size=100)
        add(tmp_path, f"{part}/data.parquet", part=str(part))
    return tmp_path


def test_deleted_rows_stay_deleted_when_files_are_split_and_row_groups_skipped(numbers, nodes):
    deleted = range(0, 900, 7)
    add(numbers, "0/data.parquet", deleted, part="0")
    kept = [number for number in range(2000) if number not in deleted]
    table = read(numbers, peer=nodes[0].address)
    assert len(kept) == table.count(runner="inline")
    totals = query("select count(*), sum(id), sum(part) from t", t=table).collect()
    assert [(len(kept), sum(kept), 1000)] == list(totals.rows())
    later = table.filter("id >= 450").select(value="id").collect(split_size=3000)
    assert [number for number in kept if number >= 450] == list(later)
    assert later.jobs[0].status().stages[0].done > 2
    sample = table.sample(0.5, seed=1)
    assert list(sample.collect(split_size=0)) == list(sample.collect(split_size=3000))


def test_neither_the_cache_nor_resume_brings_deleted_rows_back(numbers, nodes):
    def inverses(bad):
        table = read(numbers, peer=nodes[0].address)
        return table.map(lambda row: 1 / (row["id"] - bad), schema={"value": float})

    assert 2000 == inverses(-1).count(cache=True)
    with pytest.raises(ZeroDivisionError) as failure:
        inverses(1999).count(max_cores=1)
    add(numbers, "0/data.parquet", [5], part="0")
    assert 1999 == inverses(-1).count(cache=True)
    try:
        assert 1999 == inverses(-1).count(resume=failure.value.__cause__.job)
    except BadJob as refusal:  # This happens if the other file's task had finished.
        assert "would not fit" in str(refusal)  # noqa: PT017


@pytest.mark.parametrize(("mapping", "prefix"), [("name", "c"), ("id", "other")])
def test_mapped_columns_are_found_at_any_depth(tmp_path, mapping, prefix):
    def stored(number, data_type):
        return pa.field(f"{prefix}{number}", data_type, metadata={"PARQUET:field_id": str(number)})

    item = {"type": "struct", "fields": [field("added", "long", 6), field("n", "long", 3)]}
    items = {"type": "array", "elementType": item, "containsNull": True}
    # The column c5 has been dropped, and another column has been renamed to c5.
    fields = [field("c5", "long", 1), field("items", items, 2), field("shop", "string", 4)]
    create(tmp_path, fields, "columnMapping", ["shop"], mapping)
    nested = pa.list_(pa.struct([stored(3, "int64")]))
    schema = pa.schema([stored(5, "int64"), stored(1, "int64"), stored(2, nested)])
    parquet.write_table(pa.table([[99], [1], [[(7,), None]]], schema=schema), tmp_path / "data")
    add(tmp_path, "data", c4="north")
    matching = read(tmp_path).filter("c5 = 1 and shop = 'north'")
    assert [(1, [{"added": None, "n": 7}, None], "north")] == rows_of(matching)


def test_grouped_files_with_equal_contents_keep_their_own_deletions(tmp_path, nodes):
    create(tmp_path, [field("id"), field("part")], "deletionVectors", ["part"])
    for part in range(40):
        parquet.write_table(pa.table({"id": range(40)}), tmp_path / f"{part}.parquet")
        add(tmp_path, f"{part}.parquet", [part], part=str(part))
    table = read(tmp_path, peer=nodes[0].address)
    counts = query("select count(*), count(*) filter (id = part) from t", t=table).collect()
    assert [(40 * 39, 0)] == list(counts.rows())
    assert counts.jobs[0].status().stages[0].done < 40


def test_a_partition_folder_is_refused(tmp_path):
    write_deltalake(tmp_path, pa.table({"id": [1], "a": [2], "b": [3]}), partition_by=["a", "b"])
    for location in (tmp_path / "a=2", f"{tmp_path}/a=2/b=3/", (tmp_path / "a=2").as_uri()):
        with pytest.raises(BadInput, match="select the partition with filter"):
            read(location)


def test_an_unknown_reader_feature_is_refused(tmp_path):
    create(tmp_path, [field("id")], "teleportation")
    with pytest.raises(BadInput, match="teleportation"):
        read(tmp_path)


def test_a_timestamp_partition_needs_the_users_word_on_its_zone(tmp_path):
    noon = datetime(2026, 1, 1, 12, tzinfo=UTC)
    write_deltalake(tmp_path, pa.table({"id": [1], "t": [noon]}), partition_by=["t"])
    with pytest.raises(BadInput, match="without a zone"):
        read(tmp_path)
    assert [(1, noon)] == rows_of(read(tmp_path, schema={"t": "timestamptz"}))
    assert [(1, noon.replace(tzinfo=None))] == rows_of(read(tmp_path, schema={"t": "timestamp"}))
