"""`repartition` chooses the number of tasks and of written parts."""

import pytest

pytest.importorskip("duckdb")

from peerdisco import BadQuery, from_items

INLINE = {"runner": "inline"}
ROWS = 60


@pytest.fixture
def numbers():
    return from_items({"n": range(ROWS)}, tasks=1)


def sizes(batch):
    return {"size": [len(batch)]}


@pytest.mark.parametrize("tasks", [1, 7, 100])
def test_repartition_deals_out_the_rows_evenly(numbers, tasks):
    query = numbers.repartition(tasks).map_batches(sizes, schema={"size": int})
    found = [row["size"] for row in query.collect(**INLINE)]
    assert (len(found), sum(found)) == (min(tasks, ROWS), ROWS)
    assert max(found) - min(found) <= 1


@pytest.mark.quick
def test_repartition_survives_the_shortcuts_and_an_empty_input(numbers, tmp_path):
    numbers.repartition(3).write((tmp_path / "out").as_uri(), single_task=True, **INLINE)
    assert len(list((tmp_path / "out").glob("part-*"))) == 3
    assert numbers.filter("n < 0").repartition(3).collect(**INLINE).schema.names == ["n"]


@pytest.mark.quick
def test_repartition_refuses_invalid_counts_and_a_sort_that_it_would_lose(numbers):
    for tasks in (0, 10**6):
        with pytest.raises(ValueError, match="tasks"):
            numbers.repartition(tasks)
    with pytest.raises(BadQuery, match="lost in the repartition"):
        numbers.sort("n").repartition(2).limit(3)
