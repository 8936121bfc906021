"""`distinct` keeps the same rows in every action, and the parts of a split never overlap."""

import random

import pytest

pytest.importorskip("duckdb")

from peerdisco import from_items

DRAW = random.Random(1)
ROWS = [{"id": -n, "k": DRAW.randrange(300), "tie": n % 2} for n in range(3000)]


def values(dataset, name, partitions):
    return sorted(dataset.select(value=name).collect(runner="inline", partitions=partitions))


def shuffled(rows):
    return rows.join(rows.select("id"), "id", broadcast=False)


STEPS = {
    "distinct": lambda rows: rows.distinct("k"),
    "ties": lambda rows: rows.distinct("k", keep="tie"),
    "first": lambda rows: rows.group_by("k").agg(id="first(id)").map(dict),
    "string_agg": lambda rows: rows.group_by("k").agg(ids="string_agg(id)").limit(999),
    "map_groups": lambda rows: rows.group_by("k").map_groups(lambda group: group[:1]),
}


@pytest.mark.ci("first-False", "first-True", "map_groups-False", "map_groups-True")
@pytest.mark.parametrize("is_shuffled", [False, True])
@pytest.mark.parametrize("step", STEPS)
def test_each_row_is_in_one_part(step, is_shuffled):
    rows = from_items(ROWS, tasks=3)
    train, test = STEPS[step](shuffled(rows) if is_shuffled else rows).split(0.5, 0.5, seed=1)
    assert list(range(300)) == sorted(values(train, "k", 2) + values(test, "k", 5))


@pytest.mark.ci
@pytest.mark.filterwarnings("ignore:.*is random")
def test_a_random_row_of_each_key_is_in_one_part():
    train, test = from_items(ROWS).distinct("k", keep="random()").split(0.5, 0.5)
    assert list(range(300)) == sorted(values(train, "k", 2) + values(test, "k", 2))


@pytest.mark.ci
@pytest.mark.parametrize("tasks", [1, 4])
def test_distinct_keeps_the_first_row_or_else_that_with_the_least_values(tasks):
    rows = from_items(ROWS, tasks=tasks)
    first = {row["k"]: row["id"] for row in reversed(ROWS)}
    assert sorted(first.values()) == values(rows.distinct("k"), "id", tasks)
    least = {row["k"]: row["tie"] for row in ROWS}
    assert sorted(least.values()) == values(shuffled(rows).distinct("k"), "tie", tasks)
