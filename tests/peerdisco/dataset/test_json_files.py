"""The format `json`: JSON lines and documents have the same rows."""

import gzip
import io
import json

import pytest

pytest.importorskip("duckdb")

from peerdisco import BadQuery, read
from peerdisco.dataflow.errors import BadRow
from peerdisco.dataflow.texts import json_documents
from peerdisco.dataflow.texts.json_documents import DocumentItems

HERE = {"runner": "inline"}
ROWS = [{"id": n, "city": f'Zürich "],[{{\\ {n}', "tags": [n / 8, None]} for n in range(40)]
PRETTY = json.dumps(ROWS, indent=2, ensure_ascii=False)
LINES = "".join(json.dumps(row) + "\n" for row in ROWS)
FILES = {
    "lines.json": LINES.encode(),
    "one-line.JSON": json.dumps(ROWS).encode(),
    "windows.json": f"\n{PRETTY}\n".replace("\n", "\r\n").encode("utf-8-sig"),
    "wide.json": PRETTY.encode("utf-16"),
    "wide-lines.json": LINES.encode("utf-16"),
    "packed.json.gz": gzip.compress(PRETTY.encode()),
    "objects.json": "\n".join(json.dumps(row, indent=1) for row in ROWS).encode(),
}


def rows(dataset, **options):
    return list(dataset.collect(**HERE, **options))


@pytest.mark.parametrize("name", FILES)
def test_every_layout_has_the_same_rows(tmp_path, name):
    (path := tmp_path / name).write_bytes(FILES[name])
    assert ROWS == rows(read(path)) == rows(read(path).map(dict))
    assert [{"id": str(row["id"])} for row in ROWS] == rows(read(path, schema={"id": str}))
    train, test = read(path).split(0.5, 0.5, seed=1)
    parts = rows(train), rows(test.map(dict))
    assert all(parts)
    assert ROWS == sorted(parts[0] + parts[1], key=lambda row: row["id"])


@pytest.mark.ci
def test_layouts_and_empty_files_can_be_mixed(tmp_path):
    contents = {"a.json": PRETTY, "b.json": "", "c.json": " [\n] ", "d.jsonl": LINES}
    for name, content in contents.items():
        (tmp_path / name).write_text(content, "cp1252")
    assert 2 * ROWS == rows(read(f"{tmp_path}/*", encoding="cp1252"))
    assert [] == rows(read(tmp_path / "b.json")) == rows(read(tmp_path / "c.json"))


@pytest.mark.ci
def test_an_item_that_does_not_fit_is_one_bad_record(tmp_path):
    (path := tmp_path / "a.json").write_bytes(b'[{"n": 1}, {"n": "x"}, {"n": "\xff"}, {"n": 4}]')
    typed = read(path, schema={"n": int})
    assert [{"n": 1}, {"n": 4}] == rows(typed, max_bad_records=2)
    with pytest.raises(BadQuery, match=r"a\.json, item 2"):
        rows(typed)


@pytest.mark.ci
@pytest.mark.parametrize(
    ("content", "problem"),
    [
        ('[{"n": 1}', "never closed"),
        ('[{"n": 1},\n{"n": "x', "line 2, item 2: not valid JSON: Unterminated"),
        ('[{"n": 1} {"n": 2}]', "expected ','"),
        ('[{"n": 1},]', "Expecting value"),
        ("[1, 2]\n[3, 4]\n", "pass the format 'jsonl'"),
    ],
)
def test_a_damaged_array_fails_even_if_bad_records_are_allowed(tmp_path, content, problem):
    (path := tmp_path / "a.json").write_text(content)
    with pytest.raises(BadRow, match=problem):
        rows(read(path), max_bad_records=10)


@pytest.mark.ci
def test_items_are_found_wherever_a_read_ends_and_before_the_file_is_read(monkeypatch):
    values = [-1.5e-30, True, None, "😀" * 9, float("-inf"), 10**40, *ROWS]
    for size in range(1, 60):
        monkeypatch.setattr(json_documents, "READ_BYTES", size)
        file = io.BytesIO(json.dumps(values, ensure_ascii=size % 2).encode())
        items = map(json.loads, DocumentItems(file, "a.json"))
        first = next(items)
        assert file.tell() < 100
        assert values == [first, *items]


@pytest.mark.ci
@pytest.mark.parametrize("first_line", [10, 3 * json_documents.START_BYTES])
@pytest.mark.parametrize("count", [1, 40])
def test_an_object_may_have_line_breaks_anywhere(tmp_path, first_line, count):
    feed = {"title": "x" * first_line, "rows": count * ROWS}
    text = json.dumps(feed).replace('"rows": [', '"rows": [\n').replace("}, {", "},\n{")
    (path := tmp_path / "feed.json").write_text(text)
    assert [feed] == rows(read(path))


@pytest.mark.parametrize("first", ['{"id": 0, "city":', '{"id": 0, "city": "Z', '{"id": 0'])
def test_a_broken_first_line_is_one_bad_record(tmp_path, first):
    (path := tmp_path / "lines.json").write_text(f"{first}\n{LINES}")
    assert ROWS == rows(read(path), max_bad_records=1)


@pytest.mark.ci
def test_the_format_json_is_advised_only_to_a_file_that_lacks_it(tmp_path):
    for name in "a.json", "a.jsonl":
        (tmp_path / name).write_text('{"n": 1,}')
        with pytest.raises(BadRow) as refusal:
            rows(read(tmp_path / name))
        assert (name == "a.jsonl") == ("the format 'json'" in str(refusal.value))


@pytest.mark.ci
def test_the_last_known_extension_decides_the_format(tmp_path):
    for name in ("app.log.json", "app.json.log"):
        (tmp_path / name).write_text(LINES)
    assert ROWS == rows(read(tmp_path / "app.log.json"))
    assert LINES.splitlines() == rows(read(tmp_path / "app.json.log"))
