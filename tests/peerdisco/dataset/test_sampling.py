"""`sample` and `split`: the same rows however they are read, and whatever follows."""

import json
from collections import Counter

import pytest

pytest.importorskip("duckdb")

import pyarrow as pa
from pyarrow import parquet

from peerdisco import from_items, read

HERE = {"runner": "inline"}
COUNT = 2000
ROWS = [{"id": number, "k": number % 7, "x": number / 8} for number in range(COUNT)]


def ids(dataset, **options):
    return sorted(number for (number,) in dataset.select("id").collect(**HERE, **options).rows())


def stored(folder, form):
    paths = [folder / f"{name}.{form}" for name in "ab"]
    for path, rows in zip(paths, (ROWS[: COUNT // 2], ROWS[COUNT // 2 :]), strict=True):
        if form == "parquet":
            parquet.write_table(pa.Table.from_pylist(rows), path, row_group_size=100)
        elif form == "csv":
            path.write_text("id,k,x\n" + "".join("{id},{k},{x}\n".format(**row) for row in rows))
        else:
            path.write_text("".join(json.dumps(row) + "\n\n" for row in rows))
    return paths


SOURCES = {
    "items": lambda _, tasks: from_items(ROWS, tasks=tasks),
    "table": lambda _, tasks: from_items(pa.Table.from_pylist(ROWS), tasks=tasks),
    "parquet": lambda folder, _: read(stored(folder, "parquet")),
    "csv": lambda folder, _: read(stored(folder, "csv")),
    "json": lambda folder, _: read(stored(folder, "jsonl")),
    "typed json": lambda folder, _: read(stored(folder, "jsonl"), schema={"id": int, "k": int}),
    "text": lambda folder, _: (
        read(stored(folder, "jsonl"), "text")
        .filter("value <> ''")
        .select(id="(value->>'id')::int", k="(value->>'k')::int")
    ),
    "function": lambda _, tasks: from_items(ROWS, tasks=tasks).map(dict),
    "groups": lambda _, tasks: from_items(ROWS, tasks=tasks).group_by("id").agg(k="min(k)"),
    "join": lambda _, tasks: from_items(ROWS, tasks=tasks).join(
        from_items(ROWS[:7]).select("k"), "k"
    ),
    "union": lambda _, tasks: from_items(ROWS[:1000], tasks=tasks).union(from_items(ROWS[1000:])),
}


@pytest.mark.ci("union")
@pytest.mark.parametrize("source", SOURCES)
def test_parts_never_overlap_whatever_the_tasks_and_the_later_steps(tmp_path, source):
    train, test = SOURCES[source](tmp_path, 2).split(0.8, 0.2, seed=1)
    drawn = ids(test, partitions=1)
    assert 330 < len(drawn) < 470
    assert [*range(COUNT)] == sorted(drawn + ids(train, partitions=5))
    again = SOURCES[source](tmp_path, 5).split(0.8, 0.2, seed=1)[1]
    later = again.filter("id >= 1150 and k > 1")
    assert [n for n in drawn if n >= 1150 and n % 7 > 1] == ids(later)
    assert drawn == sorted(again.map(lambda row: row["id"]).collect(**HERE))
    first, second = ({n % 1000 for n in drawn if n // 1000 == half} for half in (0, 1))
    assert len(first & second) < 80, "two files get the same draw"


@pytest.mark.quick
def test_an_earlier_filter_does_not_change_which_rows_are_sampled(tmp_path):
    rows = read(stored(tmp_path, "parquet"))
    drawn = [number for number in ids(rows.sample(0.5, seed=2)) if number >= 1450]
    assert drawn == ids(rows.filter("id >= 1450").rename(y="x").sample(0.5, seed=2))


@pytest.mark.quick("function")
@pytest.mark.parametrize("source", ["function", "join"])
def test_row_wise_steps_do_not_change_a_sample_and_a_sort_is_kept(source):
    rows = SOURCES[source](None, 3).with_columns(n="count(*) over (partition by k)")
    drawn = ids(rows.sample(0.3, seed=1))
    later = rows.with_columns(z="id + 1").sort("id desc").select("id", "z").sample(0.3, seed=1)
    assert drawn[:-4:-1] == [row["id"] for row in later.limit(3).collect(**HERE)]


def test_a_sample_of_a_source_needs_no_shuffle_and_keeps_the_order():
    sample = from_items(ROWS).sample(0.1, seed=3)
    assert sample.explain().count("stage") == 1
    assert ids(sample) == [row["id"] for row in sample.collect(**HERE)]
    best = from_items(ROWS).sort("id desc").sample(0.1, seed=3)
    assert ids(sample)[::-1] == [row["id"] for row in best.collect(**HERE)]


@pytest.mark.parametrize("prepare", [lambda rows: rows, lambda rows: rows.map(dict)])
def test_equal_rows_and_repeated_seeds_are_drawn_independently(prepare):
    half = prepare(from_items([{"id": 1}] * COUNT)).sample(0.5, seed=1)
    assert 900 < half.count(**HERE) < 1100
    assert 420 < half.sample(0.5, seed=1).count(**HERE) < 580


def test_tiny_float_differences_do_not_change_a_sample():
    def drawn(error):
        rows = from_items(ROWS).map(lambda row: {"id": row["id"], "score": row["x"] + error})
        return ids(rows.sample(0.5, seed=1))

    assert drawn(0) == drawn(1e-9)


@pytest.mark.ci
def test_each_seed_is_fair_to_each_row():
    rows = from_items(range(50), tasks=1)
    parts = [rows.sample(0.3, seed=seed) for seed in range(60)]
    counts = Counter(parts[0].union(parts[1:]).collect(**HERE))
    spread = sum((counts[number] - 18) ** 2 / (18 * 0.7) for number in range(50))
    assert 25 < spread < 85, "chi-squared with 50 degrees of freedom"


def test_an_unseeded_sample_is_stable_but_differs_between_calls():
    one, other = (from_items(ROWS).sample(0.5) for _ in range(2))
    assert ids(one) == ids(one) != ids(other)


@pytest.mark.ci
def test_a_sample_of_json_has_the_types_of_all_rows(tmp_path):
    (path := tmp_path / "a.jsonl").write_text('{"id": 1}\n' * 999 + '{"id": 1.5, "rare": "x"}\n')
    parts = read(path).split(0.5, 0.5, seed=1)
    assert all(read(path).collect(**HERE).schema == one.collect(**HERE).schema for one in parts)
    assert sum(one.count(**HERE) for one in parts) == 1000
    assert read(path).sample(0).count(**HERE) == 0
    assert {1} <= set(parts[0].map(len).collect(**HERE)), "functions get the lines as they are"


@pytest.mark.ci
@pytest.mark.parametrize(
    ("call", "problem"),
    [
        (lambda rows: rows.sample(100), r"from 0 to 1; got 100. For a number of rows"),
        (lambda rows: rows.sample(float("nan")), "from 0 to 1"),
        (lambda rows: rows.split(0.6, 0.2), "add up to 1"),
        (lambda rows: rows.split(), "add up to 1"),
    ],
)
def test_invalid_fractions_are_refused(call, problem):
    with pytest.raises(ValueError, match=problem):
        call(from_items(ROWS))
