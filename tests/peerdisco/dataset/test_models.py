"""Functions of a dataset may return dataclasses and pydantic models, at any depth."""

from dataclasses import dataclass
from enum import Enum

import pytest

pytest.importorskip("duckdb")
pytest.importorskip("pydantic")

import pydantic

from peerdisco import from_items, read


class Mood(Enum):
    GOOD = "good"


@dataclass
class Score:
    mood: Mood


class Label(pydantic.BaseModel):
    source: pydantic.HttpUrl
    scores: list[Score]


def label(_):
    return Label(source="https://example.com/", scores=[Score(Mood.GOOD)])


PLAIN = {"source": "https://example.com/", "scores": [{"mood": "good"}]}


@pytest.mark.parametrize(
    ("function", "expected"),
    [
        (label, PLAIN),
        (lambda row: row | {"labels": [label(row), None]}, {"id": 1, "labels": [PLAIN, None]}),
        (lambda row: Score(Mood.GOOD), {"mood": "good"}),
        (lambda row: {"score": Score(Mood.GOOD)}, {"score": {"mood": "good"}}),
    ],
)
def test_models_become_rows_and_structs(tmp_path, function, expected):
    (tmp_path / "rows.jsonl").write_text('{"id": 1}')
    for rows in (from_items([{"id": 1}]), read(tmp_path / "rows.jsonl")):
        assert [expected] == list(rows.map(function).collect(runner="inline"))
