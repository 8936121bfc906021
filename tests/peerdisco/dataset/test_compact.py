"""Parquet that is read in compact types gives the same values, and a query the same types too."""

import io
from decimal import Decimal

import pytest

pytest.importorskip("duckdb")

import duckdb
import pyarrow as pa
from pyarrow import parquet

from peerdisco import read
from peerdisco.dataset.sql.engine import BATCH_BYTES, Engine, Query, Stream
from peerdisco.functions import parquet_reader
from peerdisco.spec.input_versions import FileChanged, unchanged

ROWS = 4200
WORDS = ["1", None, "no number, and longer than twelve bytes", "", "ü"]


def decimals(digits, scale):
    most = 10**digits - 1
    values = [Decimal(one).scaleb(-scale) for one in (most, -most, 0, 1, -7)]
    return pa.array([*values, None] * (ROWS // 6), pa.decimal128(digits, scale))


def mixed():
    # Each row group begins with another word, so its dictionary has another order.
    words = [WORDS[(row + row // 1000) % 5] for row in range(ROWS)]
    inner = pa.StructArray.from_arrays([decimals(9, 2), pa.array(words)], ["d9", "word"])
    return pa.table(
        {
            "nested": inner,
            **{f"d{digits}": decimals(digits, digits // 3) for digits in (1, 4, 5, 9, 10, 18, 19)},
            "list": pa.array([[Decimal("1.5")]] * ROWS, pa.list_(pa.decimal128(4, 1))),
            "word": words,
            "view": pa.array(words, pa.string_view()),
            "large": pa.array(words, pa.large_string()),
            "nothing": pa.nulls(ROWS, pa.string()),
            "distinct": [f"text {row}" for row in range(ROWS)],
            "a.b": decimals(12, 12),
            "last": pa.array(range(ROWS)),
        }
    )


def by_arrow(**options):
    def write(table, path):
        parquet.write_table(table, path, row_group_size=1000, **options)

    return write


def by_duckdb(table, path):
    duckdb.from_arrow(table).write_parquet(str(path), row_group_size=2048)


WRITERS = {
    "bytes": by_arrow(),
    "integers": by_arrow(store_decimal_as_integer=True),
    "no schema": by_arrow(store_decimal_as_integer=True, store_schema=False, version="1.0"),
    "deltas": by_arrow(use_dictionary=False, column_encoding={"word": "DELTA_BYTE_ARRAY"}),
    "duckdb": by_duckdb,
}


@pytest.fixture(params=WRITERS)
def path(request, tmp_path):
    WRITERS[request.param](mixed(), tmp_path / "mixed.parquet")
    return tmp_path / "mixed.parquet"


def batches(path, **options):
    with path.open("rb") as file:
        return pa.Table.from_batches(parquet_reader(file, **options))


@pytest.mark.parametrize("columns", [None, ["last", "word", "d18", "nested.d9"]])
def test_compact_reading_returns_the_same_values(path, columns):
    usual = batches(path, columns=columns, split=(1, 2))
    compact = batches(path, columns=columns, split=(1, 2), compact=True)
    assert usual.column_names == compact.column_names
    assert usual.to_pylist() == compact.to_pylist()


@pytest.mark.quick
def test_only_compactly_stored_columns_get_compact_types(tmp_path):
    WRITERS["integers"](mixed(), path := tmp_path / "mixed.parquet")
    usual, compact = batches(path).schema, batches(path, compact=True).schema
    assert parquet.read_schema(path).types == usual.types
    changed = {one.name: one.type for one in compact if one.type != usual.field(one.name).type}
    assert pa.decimal32(9, 3) == changed["d9"]
    assert pa.decimal64(10, 3) == changed["d10"]
    assert pa.dictionary(pa.int32(), pa.string()) == changed["word"] == changed["view"]
    assert not {"nested", "list", "d19", "distinct", "last"} & set(changed)
    remote = next(parquet_reader(io.BytesIO(path.read_bytes()), compact=True))
    assert pa.decimal128(9, 3) == remote.schema.field("d9").type


QUERIES = {
    "all": lambda rows: rows,
    "filter": lambda rows: rows.filter("last % 7 > 1"),
    "function": lambda rows: rows.filter(lambda row: row["last"] % 7),
    "casts": lambda rows: rows.filter("word = '1'").select(n="word::int + view::int", d="d4 * d9"),
    "groups": lambda rows: (
        rows.group_by("view", "d5").agg(d="sum(d18)", w="max(large)").sort("view", "d5")
    ),
}


@pytest.mark.ci("integers-casts")
@pytest.mark.parametrize(
    ("path", "name"),
    [
        *((writer, name) for writer in WRITERS for name in ("all", "casts")),
        # These files have columns of every compact type.
        *(("integers", name) for name in ("filter", "function", "groups")),
        ("duckdb", "groups"),
    ],
    indirect=["path"],
)
def test_queries_give_the_same_results_on_compact_and_plain_columns(path, name):
    parquet.write_table(
        batches(path), plain := path.with_name("plain.parquet"), use_dictionary=False
    )
    expected, found = (
        QUERIES[name](read(one)).collect(runner="inline").to_arrow() for one in (plain, path)
    )
    assert expected.schema == found.schema
    assert expected.to_pylist() == found.to_pylist()


@pytest.mark.parametrize("wider", [pa.decimal128(20, 4), pa.int64()])
def test_compact_columns_widen_to_those_of_other_files(tmp_path, wider):
    narrow = pa.table({"x": pa.array([Decimal("1.25")] * 100, pa.decimal128(5, 2))})
    WRITERS["integers"](narrow, tmp_path / "a.parquet")
    WRITERS["integers"](pa.table({"x": pa.array([3], wider)}), tmp_path / "b.parquet")
    total = read(tmp_path).group_by().agg(x="sum(x)")
    assert [(128,)] == list(total.collect(runner="inline").rows())


@pytest.mark.ci
def test_a_cached_footer_is_not_reused_for_a_rewritten_file(tmp_path):
    for value in (1, 2):
        parquet.write_table(pa.table({f"x{value}": [value]}), path := tmp_path / "x.parquet")
        assert [{f"x{value}": value}] == batches(path).to_pylist()


def test_the_tables_of_a_stream_may_be_encoded_differently():
    plain = pa.table({"x": ["a", None, "b"], "d": decimals(6, 2)[:3]})
    compact = pa.table(
        {"x": plain["x"].dictionary_encode(), "d": plain["d"].cast(pa.decimal64(6, 2))}
    )
    views = plain.cast(plain.schema.set(0, pa.field("x", pa.string_view())))
    for tables in ([compact, plain, views], [plain, compact, views], [views, compact, plain]):
        query = Query(plain.schema, "FROM t", {"t": Stream(plain.schema, tables)})
        assert pa.concat_tables([plain] * 3).equals(pa.concat_tables(Engine().run(query)))


@pytest.mark.ci
def test_long_texts_of_a_dictionary_come_out_in_small_batches():
    codes = pa.DictionaryArray.from_arrays(pa.array([0] * 3000, pa.int32()), ["x" * 10_000])
    schema = pa.schema({"x": pa.string()})
    query = Query(schema, "FROM t", {"t": Stream(schema, [pa.table({"x": codes})])})
    assert max(table.nbytes for table in Engine().run(query)) < 1.1 * BATCH_BYTES


@pytest.mark.quick
def test_a_file_that_grows_while_its_row_groups_are_read_has_changed(tmp_path):
    (path := tmp_path / "x.parquet").write_bytes(b"x" * 10_000)

    def read_while_it_grows(**options):
        with path.open("rb") as file, unchanged(file, "x", **options) as reader:
            reader.read(10)
            with path.open("ab") as end:
                end.write(b"more")

    read_while_it_grows()
    with pytest.raises(FileChanged):
        read_while_it_grows(may_grow=False)
