"""Reading Delta tables. The tests write the log themselves where `deltalake` cannot."""

import base64
import json
import string
import struct
import sys
from datetime import UTC, date, datetime
from pathlib import Path

import pytest

pytest.importorskip("duckdb", reason="needs duckdb")
pytest.importorskip("deltalake", reason="needs deltalake")

import pyarrow as pa
from deltalake import DeltaTable, write_deltalake
from pyarrow import parquet

from peerdisco import BadInput, BadJob, from_items, query, read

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


def create(folder, fields, feature, partitions=(), mapping="none", **settings):
    versions = {"minReaderVersion": 3, "minWriterVersion": 7}
    metadata = {
        "id": "table",
        "format": {"provider": "parquet", "options": {}},
        "schemaString": json.dumps({"type": "struct", "fields": fields}),
        "partitionColumns": partitions,
        "configuration": {"delta.columnMapping.mode": mapping, **settings},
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


@pytest.mark.quick
@pytest.mark.parametrize(("key", "value", "tasks"), [("id", 707, 2), ("part", 0, 1)])
def test_a_pruned_join_omits_deleted_rows(numbers, key, value, tasks):
    deleted = range(0, 900, 7)
    add(numbers, "0/data.parquet", deleted, part="0")
    values = {value, value + 2, 850}
    keys = from_items(pa.table({key: sorted(values)}), tasks=1)
    joined = read(numbers).join(keys, key, broadcast=True).select("id")
    assert f"joins rule out by {key}" in joined.explain()
    rows = joined.collect(runner="inline", single_task=False)
    matched = values if key == "id" else range(1000)
    assert sorted(rows.rows()) == [(number,) for number in sorted(matched) if number not in deleted]
    assert rows.jobs[0].status().stages[-1].done == tasks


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


@pytest.mark.quick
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


BYPASS = "bypass the log of the Delta table.*select rows with filter"


@pytest.fixture
def orders(tmp_path):
    folder = tmp_path / "my orders"
    table = pa.table({"id": [1, 2, 3], "a": ["x y", "x y", "z"], "b": [0, 0, 0]})
    write_deltalake(folder, table, partition_by=["a", "b"])
    return folder


def ids_of(dataset):
    return [number for (number,) in rows_of(dataset.select("id"))]


@pytest.mark.ci
@pytest.mark.filterwarnings("ignore:.*leaves out the columns")
@pytest.mark.parametrize("file_format", [None, "parquet"])
@pytest.mark.parametrize(
    "source", ["a=x%20y", "a=x%20y/b=0/", "a=x*", "*=x*/*/*.parquet", "a=x*/**/*.parquet"]
)
def test_the_files_of_a_table_are_refused(orders, source, file_format, monkeypatch):
    monkeypatch.setitem(sys.modules, "deltalake", None)
    for sources in (f"{orders}/{source}", [orders / "a=z", f"{orders}/{source}"]):
        with pytest.raises(BadInput, match=BYPASS):
            read(sources, file_format)


@pytest.mark.quick
def test_files_that_become_a_table_after_read_are_refused(tmp_path):
    (tmp_path / "Xy").mkdir()
    parquet.write_table(pa.table({"id": [1]}), tmp_path / "Xy/data.parquet")
    files = read(f"{tmp_path}/*/*.parquet")
    assert [1] == ids_of(files)
    create(tmp_path, [field("id")], "timestampNtz")
    for action in (lambda: ids_of(files), lambda: files.take(1, runner="inline")):
        with pytest.raises(BadInput, match=BYPASS):
            action()


@pytest.mark.quick
def test_a_table_is_found_from_within_and_from_above(tmp_path, monkeypatch):
    table = tmp_path / "tenant=1"
    for mode in ("append", "overwrite"):
        write_deltalake(table, pa.table({"id": [1]}), mode=mode)
    (tmp_path / ".link").symlink_to(table)
    monkeypatch.chdir(table)
    for source in (tmp_path, f"{tmp_path}/**/*.parquet", "../.link/*.parquet", "./*.parquet"):
        with pytest.raises(BadInput, match=BYPASS):
            read(source)


@pytest.mark.filterwarnings("ignore:.*leaves out the columns")
def test_one_named_file_and_other_contents_of_a_table_can_be_read(orders):
    first_version = list(orders.glob("*/*/*.parquet"))
    DeltaTable(orders).delete("id = 1")
    DeltaTable(orders).create_checkpoint()
    with pytest.raises(BadInput, match=BYPASS):
        read(first_version)
    assert [1, 2, 3] == sorted(n for file in first_version for n in ids_of(read(file)))
    assert 3 == read(f"{orders}/*/*/*.parquet", "files").count(runner="inline")
    assert read(f"{orders}/_delta_log/*.parquet").select("add").count(runner="inline")
    (orders / "export").mkdir()
    parquet.write_table(pa.table({"id": [9]}), orders / "export/all.parquet")
    assert [9] == ids_of(read(orders / "export"))


@pytest.mark.quick
def test_a_pattern_warns_if_the_log_cannot_be_listed(tmp_path, monkeypatch):
    from fsspec.implementations.memory import MemoryFileSystem

    monkeypatch.setattr(MemoryFileSystem, "store", {})
    monkeypatch.setattr(MemoryFileSystem, "pseudo_dirs", [""])
    parquet.write_table(pa.table({"id": [1]}), tmp_path / "data.parquet")
    MemoryFileSystem().pipe("/lake/t/data.parquet", (tmp_path / "data.parquet").read_bytes())
    isdir = MemoryFileSystem.isdir

    def refuse_logs(self, path):
        if path.endswith("_delta_log"):
            raise PermissionError(path)
        return isdir(self, path)

    monkeypatch.setattr(MemoryFileSystem, "isdir", refuse_logs)
    with pytest.warns(UserWarning, match="cannot list memory://lake/t/_delta_log"):
        read("memory://lake/t/*.parquet")


@pytest.mark.quick
@pytest.mark.parametrize("source", ["a=1/", "a=1/**/*.parquet", "**/*.parquet"])
def test_an_object_store_is_not_asked_about_each_partition(tmp_path, monkeypatch, source):
    from fsspec.implementations.memory import MemoryFileSystem

    table = pa.table({"id": range(80), "a": [1] * 80, "b": [*range(40)] * 2})
    write_deltalake(tmp_path, table, partition_by=["a", "b"])
    DeltaTable(tmp_path).delete("id = 79")
    monkeypatch.setattr(MemoryFileSystem, "store", {})
    monkeypatch.setattr(MemoryFileSystem, "pseudo_dirs", [""])
    for path in filter(Path.is_file, tmp_path.rglob("*")):
        MemoryFileSystem().pipe(f"/lake/t/{path.relative_to(tmp_path)}", path.read_bytes())
    asked = []
    isdir = MemoryFileSystem.isdir
    monkeypatch.setattr(
        MemoryFileSystem, "isdir", lambda self, path: asked.append(path) or isdir(self, path)
    )
    with pytest.raises(BadInput, match="Delta table memory://lake/t,"):
        read(f"memory://lake/t/{source}")
    assert sum(path.endswith("_delta_log") for path in asked) <= 3


@pytest.mark.quick
def test_an_unknown_reader_feature_is_refused(tmp_path):
    create(tmp_path, [field("id")], "teleportation")
    with pytest.raises(BadInput, match="teleportation"):
        read(tmp_path)


@pytest.mark.ci
def test_a_timestamp_partition_column_needs_a_declared_type(tmp_path):
    noon = datetime(2026, 1, 1, 12, tzinfo=UTC)
    write_deltalake(tmp_path, pa.table({"id": [1], "t": [noon]}), partition_by=["t"])
    with pytest.raises(BadInput, match="without a zone"):
        read(tmp_path)
    assert [(1, noon)] == rows_of(read(tmp_path, schema={"t": "timestamptz"}))
    assert [(1, noon.replace(tzinfo=None))] == rows_of(read(tmp_path, schema={"t": "timestamp"}))


@pytest.mark.ci
def test_variant_shredding_is_accepted_without_a_variant_column(tmp_path):
    create(tmp_path, [field("id")], "variantType")
    features = ["variantType", "variantShredding"]
    versions = {"minReaderVersion": 3, "minWriterVersion": 7}
    protocol = versions | {"readerFeatures": features, "writerFeatures": features}
    commit(tmp_path, {"protocol": protocol})
    assert read(tmp_path).columns == ["id"]
