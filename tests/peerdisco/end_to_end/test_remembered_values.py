"""Reading, forgetting and moving remembered results."""

import enum

import pytest

import peerdisco as pd


@pytest.fixture
def options(request, cluster):
    return {"remember": request.node.originalname, "peer": cluster}


def test_values_belong_to_the_current_classes(options):
    def run_cell():
        class Mood(enum.Enum):
            GOOD = 1

        def label(_):
            return [Mood.GOOD]

        assert [[Mood.GOOD]] == list(pd.map(label, ["a"], **options))
        rows = pd.from_items(["a"], peer=options["peer"]).map(label, remember=options["remember"])
        assert [True] == list(rows.map(lambda moods: moods[0] is Mood.GOOD).collect())
        return Mood

    assert run_cell() is not run_cell()
