"""Nested JSON has the same types and values, whether Arrow or Python parses its blocks."""

import json
import math
from unittest.mock import patch

import pytest
from hypothesis import strategies as st

pytest.importorskip("duckdb")

import duckdb

from peerdisco import BadQuery, read
from peerdisco.dataset.sources import json_lines
from peerdisco.dataset.tables import json_shapes, nested_json
from tests.differential.examples import differential

pytestmark = pytest.mark.ci

USUAL = '{"id": %d, "a": {"n": 1, "x": 0.5, "s": "é", "ok": true, "l": [{"k": 2}], "no": null}}'
NUMBERS = ["1", "1.0", "-0", "-0.0", "1e2", "1e999", "NaN", "0.1000000000000000055511", "-7"]
NUMBERS += [str(number) for number in (2**53 + 1, 2**63, -(2**63), 2**64, 10**30)]
STRINGS = ['""', '"2026-01-02"', r'"\u0000"', r'"\ud800"', r'"\udc00"', r'"\ud83d\ude00"', '"1"']
OTHERS = ["null", "false", "[]", "{}", "[null]", "[[1]]", '[{"k": 2.5}, {}]', '[{"K": 1}]']
VALUES = st.sampled_from([*NUMBERS, *STRINGS, *OTHERS])
KEYS = st.sampled_from(["n", "x", "s", "ok", "l", "no", "new", "N", "", r"\u006e"])
OBJECTS = st.lists(st.tuples(KEYS, VALUES), max_size=2).map(
    lambda pairs: "{" + ",\r".join(f'"{key}": {value}' for key, value in pairs) + "}"
)
ODD_LINES = (OBJECTS | OBJECTS | VALUES).map('{{"a": {}}}'.format) | st.sampled_from(["{}", " "])


def collect(dataset, *, uses_arrow, **options):
    """Return the schema and the exact rows, or else the error."""
    with (
        patch.object(nested_json, "VALUES_MIN", 1 if uses_arrow else math.inf),
        patch.object(json_lines, "BLOCK_LINES", 4),
    ):
        try:
            rows = dataset.collect(runner="inline", **options)
        except BadQuery as error:
            return str(error)
    return rows.schema, repr(rows.to_arrow().to_pylist())


def write_lines(path, odd_lines):
    lines = [USUAL % number for number in range(40)]
    for position, line in odd_lines:
        lines.insert(position, line)
    path.write_text("\n".join(lines))


@differential(
    40,
    files=st.lists(
        st.lists(st.tuples(st.integers(0, 40), ODD_LINES), max_size=3), min_size=1, max_size=2
    ),
    single_task=st.booleans(),
)
def test_arrow_reads_what_python_reads(tmp_path_factory, files, single_task):
    folder = tmp_path_factory.mktemp("nested")
    for number, odd_lines in enumerate(files):
        write_lines(folder / f"{number}.jsonl", odd_lines)
    rows = read(f"{folder}/*.jsonl")
    expected = collect(rows, uses_arrow=False, single_task=single_task)
    assert collect(rows, uses_arrow=True, single_task=single_task) == expected
    if isinstance(expected, tuple):  # This is how `schema` finds the types.
        assert collect(rows.sample(0), uses_arrow=True)[0] == expected[0]


@pytest.mark.parametrize("pair", ['"x": -0', f'"x": {2**53 + 1}', r'"s": "\udc00"', '"x": 1e999'])
def test_values_that_arrow_would_change_go_to_python(tmp_path, pair):
    write_lines(tmp_path / "a.jsonl", [(30, '{"a": {' + pair + "}}")])
    rows = read(tmp_path / "a.jsonl")
    assert collect(rows, uses_arrow=True) == collect(rows, uses_arrow=False)


@pytest.mark.parametrize(
    "values",
    [
        ["[null, 1]", "[null, null, 2]", "[]", "[null]"],
        ['[{"n": 1}]', "[{}]", "[]", "null", '[{"n": null}]', "[null]"],
        ['[{"no": null, "n": 1}, {"n": 2}]', "[]", "[null, {}]"],
        ['[{"l": [], "s": "1"}]', '[{"l": []}]', '[{"l": ["1"], "s": "1"}]'],
        ['{"null": ["x"]}', '{"null": [null]}', "{}"],
        ["[[null], [], null, [1.5]]", "[[]]", "[[2]]"],
    ],
)
def test_nulls_and_empty_values_keep_their_places(tmp_path, values):
    (tmp_path / "a.jsonl").write_text("".join(f'{{"a": {value}}}\n' for value in values * 11))
    rows = read(tmp_path / "a.jsonl")
    assert collect(rows, uses_arrow=True) == collect(rows, uses_arrow=False)


def test_a_late_value_makes_the_column_json_with_its_original_numbers_and_keys(tmp_path):
    lines = ['{"a": {"x": 0.5, "y": 1}}'] * 20 + ['{"a": {"x": 1}}'] * 20 + ['{"a": "text"}']
    (tmp_path / "a.jsonl").write_text("\n".join(lines))
    with patch.object(nested_json, "VALUES_MIN", 1), patch.object(json_lines, "BLOCK_LINES", 4):
        rows = read(tmp_path / "a.jsonl").collect(runner="inline")
    assert repr(list(rows)) == repr(list(map(json.loads, lines)))


@pytest.mark.parametrize("value", ["1", "null"])
def test_the_widest_object_decides_between_a_struct_and_a_map(tmp_path, value):
    def line(keys, text="1"):
        return '{"a": {' + ", ".join(f'"k{key}": {text}' for key in keys) + "}}\n"

    narrow = [line([key % 5]) for key in range(40)]
    (tmp_path / "0.jsonl").write_text("".join([*narrow, line(range(5), value), *narrow]))
    (tmp_path / "1.jsonl").write_text("".join(line([key]) for key in range(20)))
    with patch.object(json_shapes, "FIELDS_MAX", 5):
        rows = read(f"{tmp_path}/*.jsonl")
        schema, _ = expected = collect(rows, uses_arrow=False)
        assert collect(rows, uses_arrow=True) == expected
    assert schema.field("a").type.num_fields == 20


@pytest.mark.parametrize(
    "change", [lambda rows: rows.sample(0.5, seed=1), lambda rows: rows.select("file", "a")]
)
def test_samples_and_file_names_keep_their_rows(tmp_path, change):
    write_lines(tmp_path / "a.jsonl", [])
    rows = change(read(tmp_path / "a.jsonl", filename="file"))
    assert collect(rows, uses_arrow=True) == collect(rows, uses_arrow=False)


@pytest.mark.quick
def test_python_sees_only_the_first_values_of_a_regular_column(tmp_path):
    path = tmp_path / "a.jsonl"
    path.write_text("".join(USUAL % number + "\n" for number in range(5000)))
    with (
        patch.object(nested_json, "infer_shape", wraps=nested_json.infer_shape) as infer,
        patch.object(nested_json.ParsedColumn, "__iter__", side_effect=AssertionError),
    ):
        rows = read(path).select("id", x="a.x", items="a.l").collect(runner="inline")
    assert sum(len(call.args[1]) for call in infer.call_args_list) < 100
    assert list(rows.rows()) == duckdb.sql(f"select id, a.x, a.l from '{path}'").fetchall()
