"""What the planner saves, and what it must leave as it is; with the tasks in this process."""

from decimal import Decimal

import cloudpickle
import pytest

pytest.importorskip("duckdb")

import pyarrow as pa
from pyarrow import parquet

from peerdisco import from_items, increment_counter, read, sql
from peerdisco.dataset.plan import binding
from peerdisco.dataset.plan.join_step import Join
from peerdisco.dataset.plan.nodes import walk
from peerdisco.dataset.plan.stages import joins

HERE = {"runner": "inline"}


def unordered(dataset, **options):
    return sorted(dataset.collect(**HERE, **options).rows(), key=repr)


def table(**columns):
    return from_items(pa.table(columns), tasks=2)


def decided(rows):
    return [line for stage in rows.jobs[0].status().stages for line in stage.decided]


def steps(dataset, *words):
    lines = map(str.strip, dataset.explain().splitlines())
    return [line for line in lines if line.startswith(words)]


def counted(row):
    increment_counter("calls")
    return True


@pytest.fixture
def stored(tmp_path):
    def write(name, **columns):
        parquet.write_table(pa.table(columns), path := tmp_path / f"{name}.parquet", 100)
        return read(path)

    return write


@pytest.mark.quick
def test_each_part_of_a_filter_goes_to_its_source_without_showing_its_values(stored, moved):
    left, right = stored("l", k=range(999), a=range(999)), stored("r", k=range(999), b=range(999))
    both = left.join(right, "k", broadcast=False).with_columns(c="a + 1")
    kept = both.filter(sql("a < $most and b > 4 and a + b <> 12", most=777)).filter("a < 8")
    assert [(5, 5, 5, 6), (7, 7, 7, 8)] == unordered(kept)
    assert sum(moved) == 8 + 994
    assert "skip row groups by a" in kept.explain()
    assert "777" not in kept.explain()


@pytest.mark.parametrize(
    ("values", "condition"),
    [
        (["1", "x"], "v::int > 0"),
        (["1", "x"], "v = 1"),
        (["1", "x"], "v in (1, 2)"),
        (["1", "x"], "v is null or v = 1"),
        (["true", "x"], "v"),
        (["a", "("], "regexp_matches('a', v)"),
        ([1, (1 << 63) - 1], "v + 1 > 0"),
        ([1, -1 << 63], "abs(v) > 0"),
        ([Decimal(1), Decimal(10**37)], "v > 0.001"),
        (pa.array([1, 2_000_000_000], pa.date32()), "v > '1970-01-01'::timestamp_ns"),
    ],
)
def test_a_filter_that_can_raise_sees_no_row_that_the_join_drops(values, condition):
    kept = table(k=[1, 2], v=values).join(table(k=[1]), "k").filter(condition)
    assert [1] == [row["k"] for row in kept.select("k").collect(**HERE)]


@pytest.mark.ci
def test_a_filter_is_not_pushed_down_to_a_column_of_unknown_type(tmp_path):
    (path := tmp_path / "late.csv").write_text("k,v\n" + "1,\n" * 30_000 + "2,5\n")
    assert 0 == read(path).join(table(k=[3]), "k").filter("v = 'five'").count(**HERE)


@pytest.mark.quick
@pytest.mark.parametrize(
    ("how", "condition", "expected"),
    [
        ("left", "b is null", [(1, 10, None)]),
        ("full", "a is null", [(3, None, 7)]),
        ("full", "k > 1", [(2, 20, 6), (3, None, 7)]),
        ("anti", "k = 2", []),
    ],
)
def test_a_filter_after_an_outer_join_sees_null_padded_rows(how, condition, expected):
    both = table(k=[1, 2], a=[10, 20]).join(table(k=[2, 3], b=[6, 7]), "k", how)
    assert expected == unordered(both.filter(condition))


@pytest.mark.quick
def test_filters_are_not_pushed_past_a_function_or_into_a_shared_dataset():
    seen = table(k=range(9)).filter(counted).join(table(k=range(9)), "k")
    rows = seen.filter("k = 1").union(seen.filter("k > 6")).collect(**HERE)
    assert ([1, 7, 8], {"calls": 9}) == (sorted(row["k"] for row in rows), rows.jobs[0].counters())


def test_a_random_filter_draws_for_each_joined_row():
    both = table(k=[1]).join(table(k=[1] * 500), "k").filter("k = 1 and random() < 0.5")
    assert 150 < both.count(**HERE) < 350


@pytest.mark.ci
@pytest.mark.parametrize("broadcast", [None, True, False])
def test_a_function_gets_all_its_rows_although_the_other_side_is_empty(broadcast):
    none = table(k=[1]).filter("k > 1")
    rows = table(k=range(99)).filter(counted).join(none, "k", broadcast=broadcast).collect(**HERE)
    assert ([], {"calls": 99}) == (list(rows), rows.jobs[0].counters())


@pytest.mark.parametrize(("limit", "outcome"), [(100, "and is broadcast"), (70, "and is shuffled")])
def test_a_side_is_broadcast_by_its_size_after_its_filters(monkeypatch, moved, limit, outcome):
    monkeypatch.setattr(joins, "BROADCAST_BYTES", limit)
    few = table(k=range(5000)).filter("k % 500 = 0")
    rows = table(k=range(9000), x=range(9000)).join(few, "k").collect(**HERE)
    assert [(k, k) for k in range(0, 5000, 500)] == sorted(rows.rows())
    assert [True] == [line.endswith(outcome) for line in decided(rows)]
    assert 10 == rows.jobs[0].status().stages[0].records_out
    # Even a shuffle moves little more than the rows that have a partner.
    assert sum(moved) == 0 if limit == 100 else 20 <= sum(moved) < 40


@pytest.mark.ci
@pytest.mark.parametrize("how", ["left", "semi", "anti"])
def test_a_small_left_side_filters_the_right_side_before_the_shuffle(monkeypatch, moved, how):
    monkeypatch.setattr(joins, "BROADCAST_BYTES", 100)
    expected = {"left": [(-1,), (7,), (None,)], "semi": [(7,)], "anti": [(-1,), (None,)]}[how]
    assert expected == unordered(table(k=[7, -1, None]).join(table(k=range(9000)), "k", how))
    assert sum(moved) < 20


def test_no_source_is_carried_through_stages_before_its_join(moved):
    rows = table(k=range(100))
    for name in "abc":
        rows = rows.join(table(k=range(100)).with_columns(**{name: "k"}), "k", broadcast=False)
        rows = rows.with_columns(k="99 - k")
    assert (100, 3 * 200) == (len(unordered(rows)), sum(moved))


def test_joins_with_small_tables_write_nothing_but_the_result(moved):
    rows = table(k=range(100))
    for name in "abc":
        rows = rows.join(table(k=range(50)).with_columns(**{name: "k"}), "k", "left")
    assert (100, 0) == (len(unordered(rows)), sum(moved))


@pytest.mark.ci
def test_joins_are_reordered_only_for_a_clear_gain_and_without_a_hint(stored):
    many = range(40_000)
    facts, wide = stored("facts", f=many, k=[n % 100 for n in many]), stored("wide", w=many)
    one = stored("keys", j=range(100)).filter("j = 7")
    late = facts.join(wide, {"f": "w"}).join(one, {"k": "j"})
    assert "inner join on k = j" == steps(late, "inner")[0]
    assert (["f", "k", "w", "j"], 400) == (late.collect(**HERE).schema.names, late.count(**HERE))
    hinted = facts.join(wide, {"f": "w"}, broadcast=False).join(one, {"k": "j"})
    whole = facts.join(wide, {"f": "w"}).join(stored("all", j=range(100)), {"k": "j"})
    assert ["inner join on f = w"] * 2 == [steps(one, "inner")[0] for one in (hinted, whole)]


@pytest.mark.quick
def test_the_sides_of_a_join_may_have_different_encodings(tmp_path):
    for encoding, column in (("latin-1", "a"), ("utf-16", "b")):
        (tmp_path / f"{column}.csv").write_text(f"name,{column}\nZoë,1\n", encoding)
    left = read(tmp_path / "a.csv", encoding="latin-1")
    assert [("Zoë", 1, 1)] == unordered(left.join(read(tmp_path / "b.csv"), "name"))


@pytest.mark.ci
def test_sources_that_are_read_in_different_stages_each_widen_their_types(tmp_path):
    for name, count in (("a", 40_000), ("b", 12_000)):
        lines = "".join(f"{n},1,\n" for n in range(count))
        (tmp_path / f"{name}.csv").write_text(f"k,{name},{name}2\n{lines}-1,0.5,3\n")
    left = read(tmp_path / "a.csv").filter(counted).with_columns(a2="a2 + 1")
    both = left.join(read(tmp_path / "b.csv").with_columns(b2="b2 + 2"), "k").filter("k < 1")
    rows = both.sort("k").collect(**HERE)
    assert [(-1, 0.5, 4, 0.5, 5), (0, 1.0, None, 1.0, None)] == list(rows.rows())
    assert {"calls": 40_001} == rows.jobs[0].counters()


@pytest.mark.quick
def test_a_bad_row_counts_once_although_its_file_is_used_twice_and_sorted(tmp_path):
    (path := tmp_path / "pay.csv").write_text("shop,amount\na,1\na,lost\na,2\n")
    pay = read(path, schema={"amount": int})
    shares = pay.join(pay.group_by("shop").agg(total="sum(amount)"), "shop").sort("amount desc")
    rows = shares.collect(max_bad_records=1, **HERE)
    assert [("a", 2, 3), ("a", 1, 3)] == list(rows.rows())
    assert [1] == [job.bad_records().total for job in rows.jobs]


@pytest.mark.ci
def test_a_sort_divides_even_equal_rows_among_its_tasks():
    rows = table(n=[5] * 3000 + [*range(1000, 0, -1)]).sort("n").collect(partitions=4, **HERE)
    assert sorted([5] * 3000 + [*range(1, 1001)]) == [row["n"] for row in rows]
    assert 4 == rows.jobs[0].status().stages[-1].done


def test_filters_with_many_parts_move_as_one():
    rows = table(k=[1, 2], x=[0, 77]).join(table(k=[1, 2]), "k")
    for first in range(1, 400, 10):
        rows = rows.filter(" and ".join(f"x <> {first + n}" for n in range(10)))
    assert ([(1, 0)], 1) == (unordered(rows), len(steps(rows, "filter")))


@pytest.mark.quick
def test_a_bad_record_fraction_counts_all_rows_of_the_unoptimized_query(stored):
    rows = stored("many", k=range(1000), x=range(1000)).join(table(k=range(10)), "k")
    halves = rows.filter("x < 20").map(lambda row: 1 / row["k"])
    assert 9 == halves.count(max_bad_records=0.005, **HERE)


@pytest.mark.quick("lands0")
@pytest.mark.ci
@pytest.mark.parametrize(
    "lands", [["de", "fr", "it"], [100, 20_000, 3_000_000], [100, 200, 300], [1, 2, 5000]]
)
def test_join_reordering_avoids_a_low_cardinality_key(stored, lands):
    many = range(90_000)
    sales = stored("sales", buyer=[n % 9000 for n in many], shop=[n % 900 for n in many])
    buyers = stored("buyers", buyer=range(9000), land=lands * 3000)
    shops = stored("shops", shop=range(900), land=lands * 300, kind=["a", "b"] * 450)
    rows = sales.join(buyers, "buyer").join(shops.filter("kind = 'a'"), ["shop", "land"])
    assert "inner join on land" not in steps(rows, "inner")


@pytest.mark.ci
@pytest.mark.parametrize(("count", "outcome"), [(4, "broadcast"), (8, "shuffled")])
def test_many_joins_share_one_broadcast_size_limit(monkeypatch, count, outcome):
    monkeypatch.setattr(joins, "BROADCAST_BYTES", 1000)
    rows = table(k=range(999))
    for _ in range(count):
        rows = rows.join(table(k=range(99)), "k", "semi", broadcast=None)
    rows = rows.collect(**HERE)
    assert (99, outcome) == (len(list(rows)), decided(rows)[0].split()[-1])


@pytest.mark.quick
def test_a_join_may_have_to_wait_for_a_stage_with_other_resources():
    joined = table(k=[1, 2, 3]).join(table(k=[2, 3]), "k")
    made = table(k=[9]).map(dict, schema={"k": int}, memory="700M")
    assert [(2,), (3,), (9,)] == unordered(joined.union(made)) == unordered(made.union(joined))


def test_the_totals_of_a_dataset_are_broadcast_back_to_it(stored):
    sales = stored("sales", land=["de", "fr"] * 500, x=range(1000))
    rows = sales.join(sales.group_by("land").agg(m="max(x)"), "land").collect(**HERE)
    assert [("de", 0, 998), ("de", 2, 998)] == sorted(rows.rows())[:2]
    assert [["right", "broadcast"]] == [
        [line.split()[1], line.split()[-1]] for line in decided(rows)
    ]


def test_texts_with_a_long_common_beginning_are_sorted_by_several_tasks():
    texts = ["x" * 500 + f"{n * 7 % 999:03}" for n in range(999)]
    rows = table(value=texts).sort("value").collect(partitions=3, **HERE)
    assert (sorted(texts), 3) == (list(rows), rows.jobs[0].status().stages[-1].done)


@pytest.mark.ci
@pytest.mark.parametrize("how", ["inner", "left", "semi", "anti"])
def test_small_tasks_hash_their_own_rows_instead_of_a_large_broadcast(tmp_path, monkeypatch, how):
    sales = pa.table({"k": [n * 7 % 500_000 for n in range(960_000)]})
    parquet.write_table(sales, tmp_path / "sales.parquet", 60_000, compression="none")
    parquet.write_table(pa.table({"k": range(400_000)}), tmp_path / "shops.parquet")
    left, right = (read((tmp_path / f"{name}.parquet").as_uri()) for name in ("sales", "shops"))
    joined = left.join(right, "k", how=how, broadcast=True).agg(total="sum(k)")
    choices = []
    choose = Join.builds_on_left

    def record(*arguments):
        choices.append(choose(*arguments))
        return choices[-1]

    monkeypatch.setattr(Join, "builds_on_left", record)
    kept = {"left": range(500_000), "anti": range(400_000, 500_000)}.get(how, range(400_000))
    expected = sum(key for key in sales["k"].to_pylist() if key in kept)
    for split_size, hashes_own_rows in ((1 << 30, False), (2 << 20, True)):
        choices.clear()
        assert unordered(joined, split_size=split_size) == [(expected,)]
        assert set(choices) == {hashes_own_rows}


@pytest.mark.ci
@pytest.mark.parametrize("repeats", [1, 4])
def test_a_task_does_not_hash_rows_that_a_join_has_multiplied(tmp_path, monkeypatch, repeats):
    def stored(name, **columns):
        parquet.write_table(pa.table(columns), tmp_path / f"{name}.parquet", 60_000)
        return read((tmp_path / f"{name}.parquet").as_uri())

    keys = [n % 1000 for n in range(120_000)]
    tags = stored("tags", k=[*range(1000)] * repeats, tag=range(1000 * repeats))
    tagged = stored("sales", k=keys, j=keys).join(tags, {"k": "K", "j": "K"}, broadcast=True)
    joined = tagged.join(stored("names", tag=range(400_000)), "tag", "left", broadcast=True)
    choices = set()
    choose = Join.builds_on_left

    def record(step, *sizes):
        choices.add((step.how, choose(step, *sizes)))
        return choose(step, *sizes)

    monkeypatch.setattr(Join, "builds_on_left", record)
    assert unordered(joined.agg(n="count(*)"), split_size=1 << 20) == [(120_000 * repeats,)]
    assert choices == {("inner", False), ("left", repeats == 1)}


def _with_one_repeat(rows, key):
    tags = pa.table({"k": [*range(50_000), 7], "tag": range(50_001)})
    return rows.with_columns(k=key).join(from_items(tags).with_columns(k=key), "k", broadcast=True)


def _with_unique_strings(rows):
    tags = from_items(pa.table({"k": [*map(str, range(1000)), None, None], "tag": range(1002)}))
    return rows.with_columns(k="k::varchar").join(tags, "k", broadcast=True)


EARLIER_STEPS = {
    "filter": (True, lambda rows: rows.filter("k > 3").with_columns(tag="k + 1")),
    "unique strings": (True, _with_unique_strings),
    "expression": (False, lambda rows: rows.with_columns(tag="unnest([k, k + 1])")),
    "macro": (False, lambda rows: rows.with_columns(tag="generate_subscripts([k, k], 1)")),
    "method": (False, lambda rows: rows.with_columns(tag="[k, k + 1]").unnest("tag")),
    "one repeated number": (False, lambda rows: _with_one_repeat(rows, "k")),
    "one repeated string": (False, lambda rows: _with_one_repeat(rows, "k::varchar")),
}


@pytest.mark.ci("400000-expression")
@pytest.mark.parametrize("name", EARLIER_STEPS)
@pytest.mark.parametrize("names", [99_000, 400_000])
def test_a_task_hashes_its_own_rows_only_if_no_step_adds_any(tmp_path, monkeypatch, name, names):
    is_bounded, add_steps = EARLIER_STEPS[name]
    parquet.write_table(pa.table({"k": [n % 1000 for n in range(60_000)]}), tmp_path / "a.parquet")
    rows = add_steps(read((tmp_path / "a.parquet").as_uri()))
    wide = table(number=range(names), **dict.fromkeys("abcd", range(names)))
    choices = set()
    choose = Join.builds_on_left

    def record(step, *sizes):
        if step.keys[0] == ("tag",):
            choices.add(choose(step, *sizes))
        return choose(step, *sizes)

    monkeypatch.setattr(Join, "builds_on_left", record)
    unordered(rows.join(wide, {"tag": "number"}, broadcast=True).agg(n="sum(a + b + c + d)"))
    assert choices == {is_bounded}


@pytest.mark.parametrize("how", ["inner", "left", "right", "full", "semi", "anti"])
def test_steps_that_only_copy_columns_are_bound_as_duckdb_binds_them(monkeypatch, how):
    left = table(K=pa.array([1], pa.int32()), name=["a"], **{"": [0.5]})
    right = table(k=[1], price=[Decimal("1.5")])
    joined = left.join(right, "k", how=how).with_columns(NAME="K", other="name")
    nodes = walk(joined.select("other", first="K", second="first")._node)
    bindings = list(map(binding.bind_on_client, nodes))
    monkeypatch.setattr(binding, "has_only_common_types", lambda _: False)
    assert list(map(binding.bind_on_client, nodes)) == bindings


@pytest.mark.ci
def test_only_the_used_columns_of_a_large_frame_travel_with_its_job(monkeypatch):
    from peerdisco.dataset.execution import running

    sizes = []
    collect = running.collect_arguments

    def measure(job, arguments):
        sizes.append(len(cloudpickle.dumps(arguments["pipeline"])))
        return collect(job, arguments)

    monkeypatch.setattr(running, "collect_arguments", measure)
    rows = from_items(pa.table({"note": ["x" * 2000] * 1000, "N": range(1000), "k": [0, 1] * 500}))
    pairs = rows.filter("n < 2").join(rows.select("k", m="n").filter("m > 997"), "k")
    assert list(pairs.select("n", "m").sort("n").collect(runner="inline").rows()) == [
        (0, 998),
        (1, 999),
    ]
    assert rows.count(runner="inline") == 1000
    assert max(sizes) < 200_000
    assert rows.take(1, runner="inline") == [{"note": "x" * 2000, "N": 0, "k": 0}]
