"""A table in the spelling of a real exporter comes back right, or a message names the column."""

import re
from random import Random

import pytest
from hypothesis import example
from hypothesis import strategies as st

pytest.importorskip("duckdb")

from peerdisco import BadQuery, read
from peerdisco.dataflow.errors import BadRow
from peerdisco.dataset.sources.csv import source as csv_source
from tests.differential.examples import differential
from tests.differential.exporters import EXPORTERS, KINDS, ODD, column_of

SAMPLE_ROWS = 8


@differential(30, name=st.sampled_from(list(EXPORTERS)), draws=st.randoms(use_true_random=True))
@example(name="spreadsheet online, Dutch", draws=Random(3474754080))  # "21,375" may be a list
def test_each_value_arrives_as_it_was_written(tmp_path, monkeypatch, name, draws):
    monkeypatch.setattr(csv_source, "SAMPLE_ROWS", SAMPLE_ROWS)
    exporter, count = EXPORTERS[name], draws.choice([3, SAMPLE_ROWS, 40])
    columns = {kind: column_of(draws, exporter, kind, count) for kind in draws.sample([*KINDS], 3)}
    (path := tmp_path / "t.csv").write_bytes(exporter.file({"id": range(count), **columns}))
    try:
        found = read(path, quoting=True).collect(runner="inline").to_arrow().to_pydict()
    except (BadQuery, BadRow) as error:
        doubts = re.findall(r"(?:the column|^-) '(\w+)'(.*)", str(error), re.MULTILINE)
        if not doubts:
            raise
        for kind, reason in doubts:
            is_ambiguous = "two ways" in reason and kind not in ("word", "flag")
            is_ambiguous |= "may be lists" in reason and may_be_lists(exporter, columns[kind])
            assert is_ambiguous or has_odd_text(kind, columns[kind]), path.read_bytes()
        return
    assert list(range(count)) == found["id"]
    for kind, values in columns.items():
        assert found[kind] == expected_values(exporter, values), path.read_bytes()
        assert not is_mostly_typed(values), path.read_bytes()


def may_be_lists(exporter, values):
    """Without semicolons between the fields, `"2,3"` can be a list as well as a decimal number."""
    has_fractions = {type(one) for one in values if one is not None} - {int} == {float}
    return has_fractions and exporter.point == "," and exporter.delimiter != ";"


def has_odd_text(kind, values):
    """Only then may a column be refused, unless it has two readings: other columns must widen."""
    usual = {type(one) for one in values if one is not None}
    return kind in ODD and (str in usual and len(usual) > 1)


def expected_values(exporter, values):
    """Return the values, or their spellings if the column must be text."""
    kinds = {type(one) for one in values if one is not None}
    if kinds and str not in kinds:
        return values
    return [exporter.spelled(one) or None for one in values]


def is_mostly_typed(values):
    """Return True for a column that must be text, although most of its distinct values are not."""
    # Beyond a sample that has text, tasks need more values than these tiny ones get.
    has_early_text = str in map(type, values[:SAMPLE_ROWS])
    judged = set(values[: SAMPLE_ROWS if has_early_text else None]) - {None}
    typed = sum(not isinstance(one, str) for one in judged)
    has_codes = "007" in values
    return str in map(type, values) and not has_codes and 2 * typed > len(judged)
