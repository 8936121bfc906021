"""What becomes of a JSON column that passes through Python functions and data frames."""

import json
import pickle
from datetime import date

import pytest

pytest.importorskip("duckdb")
pytest.importorskip("pandas")

import pandas as pd
import pyarrow as pa

from peerdisco import from_items, read
from peerdisco.dataflow.columns.json_types import JSON

INLINE = {"runner": "inline"}
LONG = "0.12345678901234567891"
DOCUMENTS = ['{"items": 1}', None, f'{{"price": {LONG}}}', "null", '{"items": 2.5}', "{}"]


def events(texts, tasks=2):
    documents = pa.ExtensionArray.from_storage(JSON, pa.array(texts, pa.string()))
    return from_items(pa.table({"id": range(len(texts)), "doc": documents}), tasks=tasks)


def column(dataset, name="doc"):
    return dataset.collect(**INLINE).to_arrow().sort_by("id")[name]


def texts(dataset, name="doc"):
    found = column(dataset, name)
    assert found.type == JSON
    return found.cast(pa.string()).to_pylist()


def changing(change, route, dataset):
    """Apply a function to each document that is not None, along one of the ROUTES."""

    def change_row(row):
        return {**row, "doc": None if row["doc"] is None else change(row["doc"])}

    if route == "map":
        return dataset.map(change_row)
    if route == "pandas":
        return dataset.map_batches(
            lambda frame: frame.assign(doc=frame["doc"].map(change, na_action="ignore")),
            format="pandas",
        )
    size = 1 if route == "single rows" else 100
    return dataset.map_batches(lambda rows: list(map(change_row, rows)), format="rows", rows=size)


ROUTES = ["map", "pandas", "single rows", "all rows"]


@pytest.mark.quick("pandas-documents3")
@pytest.mark.parametrize("documents", [DOCUMENTS, ['"7"', '"true"'], ["1", "2"], [None, None]])
@pytest.mark.parametrize("route", ROUTES)
def test_an_untouched_column_keeps_its_type_and_its_text(route, documents):
    assert texts(changing(lambda document: document, route, events(documents))) == documents


def test_functions_receive_plain_values():
    printed = (
        events(DOCUMENTS).map(dict).map(lambda row: {"id": row["id"], "doc": repr(row["doc"])})
    )
    assert column(printed).to_pylist()[:4] == [
        "{'items': 1}",
        "None",
        "{'price': 0.12345678901234568}",
        "None",
    ]


@pytest.mark.ci
@pytest.mark.parametrize("tasks", [1, 6])
@pytest.mark.parametrize("route", ROUTES)
def test_changed_documents_keep_what_the_function_has_not_changed(route, tasks):
    marked = changing(lambda document: {**document, "ok": 1}, route, events(DOCUMENTS, tasks))
    assert texts(marked) == [
        '{"items":1,"ok":1}',
        None,
        f'{{"price":{LONG},"ok":1}}',
        "null",
        '{"items":2.5,"ok":1}',
        '{"ok":1}',
    ]


@pytest.mark.quick("map-1", "pandas-2")
@pytest.mark.parametrize("tasks", [1, 2])
@pytest.mark.parametrize("route", ROUTES)
def test_changed_documents_never_receive_the_keys_of_other_rows(route, tasks):
    original = events(['{"a": 1}', '{"b": 1}'], tasks)
    marked = changing(lambda document: {**document, "ok": 1}, route, original)
    assert texts(marked) == ['{"a":1,"ok":1}', '{"b":1,"ok":1}']


@pytest.mark.parametrize(
    ("change", "expected"),
    [
        (lambda document: len(document), pa.int64()),
        (lambda document: {"keys": len(document)}, pa.struct({"keys": pa.int64()})),
        (lambda document: sorted(document), pa.list_(pa.string())),
        (lambda _: {"day": date(2026, 1, 2)}, pa.struct({"day": pa.date32()})),
    ],
)
@pytest.mark.parametrize("route", ROUTES)
def test_the_type_of_regular_new_values_is_inferred(route, change, expected):
    assert column(changing(change, route, events(['{"a": 1}', '{"b": 2.5}']))).type == expected


@pytest.mark.ci
def test_cleaning_a_mixed_column_makes_numbers():
    cleaned = changing(lambda size: None if size == "n/a" else size, "map", events(["5", '"n/a"']))
    assert column(cleaned).type == pa.int64()


def test_a_change_in_place_is_not_undone():
    def redact(row):
        (row["doc"] or {}).pop("items", None)
        return row

    assert texts(events(DOCUMENTS).map(redact)) == ["{}", *DOCUMENTS[1:4], "{}", "{}"]


@pytest.mark.quick
def test_documents_are_recognized_under_another_name():
    original = events([DOCUMENTS[0], DOCUMENTS[2], None])
    for renamed in (
        original.map(lambda row: {"id": row["id"], "copy": row["doc"]}),
        original.map_batches(lambda frame: frame.rename(columns={"doc": "copy"}), format="pandas"),
    ):
        assert texts(renamed, "copy") == [DOCUMENTS[0], DOCUMENTS[2], None]


@pytest.mark.quick
def test_original_json_text_is_kept_through_limits_filters_and_declared_types():
    kept = (
        events(DOCUMENTS)
        .map(lambda row: {**row, "share": 1 / row["id"]}, concurrency=3)
        .filter(lambda row: row["id"] != 4)
        .limit(3)
        .map(dict, schema={"id": int, "doc": JSON, "share": float})
    )
    found = kept.collect(max_bad_records=1, **INLINE).to_arrow()
    assert found["doc"].cast(pa.string()).to_pylist() == DOCUMENTS[1:4]


@pytest.mark.quick
def test_null_and_a_missing_value_stay_distinct_when_a_batch_is_reordered():
    reordered = events(DOCUMENTS, tasks=1).map_batches(
        lambda frame: frame[frame["id"] > 0].sort_values("id", ascending=False), format="pandas"
    )
    assert texts(reordered) == DOCUMENTS[1:]


@pytest.mark.ci
def test_a_derived_data_frame_keeps_the_original_json_text(tmp_path):
    frame = events(DOCUMENTS).collect(**INLINE).to_pandas()
    derived = frame[frame["id"] > 0].assign(seen=True).iloc[::-1].reset_index(drop=True)
    assert texts(from_items(derived)) == DOCUMENTS[1:]
    # The originals do not follow a frame into files.
    assert LONG.encode() not in pickle.dumps(derived)
    derived[["id"]].to_parquet(tmp_path / "ids.parquet")
    assert LONG.encode() not in (tmp_path / "ids.parquet").read_bytes()


@pytest.mark.quick
def test_a_declared_json_column_of_a_data_frame_does_not_become_a_struct_first():
    frame = pd.DataFrame({"id": [0, 1, 2], "doc": [{"a": 1}, {"b": 2.5}, float("nan")]})
    declared = from_items(frame, schema={"id": int, "doc": "json"})
    assert column(declared).to_pylist() == [{"a": 1}, {"b": 2.5}, None]


@pytest.mark.quick
def test_a_document_keeps_its_digits_in_a_string_column():
    declared = events(DOCUMENTS[:3]).map(dict, schema={"id": int, "doc": str})
    assert column(declared).to_pylist() == ['{"items":1}', None, DOCUMENTS[2]]


@pytest.mark.ci
def test_concatenated_frames_lose_the_original_json_text_with_a_warning():
    first, second = (events([text]).collect(**INLINE).to_pandas() for text in ("null", None))
    with pytest.warns(UserWarning, match="the column 'doc' seems to come from a JSON column"):
        assert column(from_items(pd.concat([first, second]))).null_count == 2


@pytest.mark.quick
def test_losing_the_original_json_text_warns_even_after_a_rename():
    frame = events(DOCUMENTS).collect(**INLINE).to_pandas()
    merged = frame.merge(pd.DataFrame({"id": [2]})).rename(columns={"doc": "body"})
    with pytest.warns(UserWarning, match="the column 'body' seems to come from a JSON column"):
        from_items(merged)
    from_items(pd.DataFrame({"doc": [{"unrelated": 1}, None]}))


@pytest.mark.quick
def test_concatenated_frames_keep_nan_apart_from_null():
    numbers = from_items(pa.table({"id": [0, 1, 2], "x": [float("nan"), None, 1.0]}))
    frame = pd.concat(numbers.collect(**INLINE).batches(2, "pandas"), ignore_index=True)
    assert repr(column(from_items(frame), "x").to_pylist()) == "[nan, None, 1.0]"


@pytest.mark.parametrize("rows", [1, 3])
def test_one_unchanged_document_keeps_the_type_in_batches_of_any_size(rows):
    def clamp(batch):
        return [row | {"doc": {"n": max(row["doc"]["n"], 0)}} for row in batch]

    documents = events(['{"n":-1}', '{"n":-2}', '{"n":3}'], tasks=1)
    clamped = documents.map_batches(clamp, format="rows", rows=rows)
    assert list(map(json.loads, texts(clamped))) == [{"n": 0}, {"n": 0}, {"n": 3}]


@pytest.mark.quick
@pytest.mark.parametrize("other", [None, "{}"])
def test_reordering_json_nulls_without_a_key_causes_a_warning(other):
    rows = events(["null", other], tasks=1).select("doc", weight="id / 2")
    rows.map_batches(list, format="rows").collect(**INLINE)
    with pytest.warns(UserWarning, match="'doc', JSON's null may have been confused"):
        rows.map_batches(lambda batch: batch[::-1], format="rows").collect(**INLINE)


@pytest.mark.parametrize("route", ROUTES)
def test_a_batch_without_values_does_not_decide_the_type(route):
    dumped = changing(json.dumps, route, events(['{"a": 1}', '{"b": 1}', None, None]))
    assert column(dumped).type == pa.string()


@pytest.mark.quick
def test_json_passes_from_polars_to_a_row_function():
    pytest.importorskip("polars")
    passed = events(DOCUMENTS).map_batches(lambda frame: frame, format="polars").map(dict)
    assert texts(passed) == DOCUMENTS


@pytest.mark.quick
def test_a_mixed_field_of_a_json_file_can_be_cleaned_by_a_filter(tmp_path):
    (tmp_path / "sizes.jsonl").write_text('{"id": 0, "size": 10}\n{"id": 1, "size": "n/a"}\n')
    known = (
        read(tmp_path / "sizes.jsonl").filter("id >= 0").filter(lambda row: row["size"] != "n/a")
    )
    assert column(known.map(dict), "size").type == pa.int64()
