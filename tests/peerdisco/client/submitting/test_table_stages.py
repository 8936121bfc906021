"""Pipelines whose stages write and read tables, judged by what pandas makes of the whole."""

import json
import random
from functools import partial

import pytest

from peerdisco import Columns, Job, Stage, csv_reader
from peerdisco.dataflow.errors import BadRecord
from peerdisco.functions import (
    arrow_reader,
    file_reader,
    json_reader,
    parquet_reader,
    this_input_name,
    this_partition,
)
from peerdisco.worker import local

pa = pytest.importorskip("pyarrow")
pd = pytest.importorskip("pandas")

READERS = {"orders": parquet_reader, "users": csv_reader}
inline = partial(Job("tables").run, runner="inline")


def generated(folder, seed=0, rows=300):
    """Inputs by name, and the sum of the amounts in each city."""
    rng = random.Random(seed)
    users = pd.DataFrame({"user": [f'u,"{n}' for n in range(40)]})
    users["city"] = [f"c{rng.randrange(6)}" for _ in range(40)]
    orders = pd.DataFrame({"user": [f'u,"{rng.randrange(50)}' for _ in range(rows)]})
    orders["amount"] = [rng.randrange(1 << 40) for _ in range(rows)]
    users.to_csv(folder / "users.csv", index=False)
    cut = rng.randrange(rows)
    for number, part in enumerate([orders[:cut], orders[cut:], orders[:0]]):
        part.to_parquet(folder / f"orders-{number}.parquet", index=False, row_group_size=100)
    inputs = {"orders": str(folder / "orders-*.parquet"), "users": folder / "users.csv"}
    return inputs, orders.merge(users, on="user").groupby("city")["amount"].sum().to_dict()


def by_user(interface, state, label, records):
    interface.partitioned_output(3).add(Columns(records.to_arrow(), "user"))


def pass_on(interface, state, label, records):
    for name in records.table_names():
        interface.output(label).add(Columns(records.to_arrow(name), "user", name))


def join(interface, state, label, records):
    for part in records.parts():
        sales = part.to_pandas("orders").merge(part.to_pandas("users"), on="user")
        interface.partitioned_output(2).add(Columns(sales[["city", "amount"]], "city"))


def add_up(interface, state, label, records):
    sales = records.to_pandas()
    assert sales["city"].is_monotonic_increasing
    interface.output(label).add(Columns(sales.groupby("city")["amount"].sum()))


def pipeline(*between):
    return [
        ("split", Stage("read", process=by_user, input_chain=READERS)),
        *between,
        ("group_label", Stage("join", process=join, combine=True)),
        ("group_label", Stage("sum", process=add_up, combine=True, sort=True)),
    ]


def sums(job):
    frame = job.result().to_pandas()
    assert frame["city"].is_unique
    found = frame.set_index("city")["amount"].to_dict()
    assert found == dict(job.result())
    return found


@pytest.mark.parametrize(
    ("grouping", "combine"),
    [
        ("split", False),
        ("group_label", True),
        ("group_node", True),
        ("group_node_label", False),
        ("group_all", False),
        ("group_all", True),
    ],
)
def test_a_join_and_a_group_by_after_any_grouping(tmp_path, grouping, combine):
    inputs, expected = generated(tmp_path, seed=f"{grouping}{combine}")
    between = (grouping, Stage("pass", process=pass_on, combine=combine))
    assert expected == sums(inline(inputs=inputs, pipeline=pipeline(between)))


def test_concurrent_stages_in_a_cluster(tmp_path, cluster):
    inputs, expected = generated(tmp_path)
    first, *rest = pipeline(("group_node_label", Stage("pass", process=pass_on)))
    stages = [first, *((*one, True) for one in rest)]
    assert expected == sums(Job("tables", cluster).run(inputs=inputs, pipeline=stages))


def test_row_groups_are_split_only_for_the_name_that_reads_them(tmp_path, cluster):
    def count(interface, state, label, entries):
        interface.output(0).add(this_input_name(), sum(map(len, entries)))

    pd.DataFrame({"n": range(40_000)}).to_parquet(tmp_path / "n.parquet", row_group_size=5000)
    readers = {"whole": file_reader, "rows": parquet_reader}
    job = Job("split", cluster).run(
        inputs=dict.fromkeys(readers, tmp_path / "n.parquet"),
        pipeline=[("split", Stage("count", process=count, input_chain=readers))],
        split_size=100_000,
    )
    whole, *rows = job.result()
    assert ("whole", 2) == whole
    assert {"rows"} == dict(rows).keys()
    assert 40_000 == sum(count for _, count in rows)
    assert [rows[1]] == list(job.debug("count:2"))


def test_tables_that_exceed_the_memory_are_spilled_and_read_in_parts(tmp_path, monkeypatch):
    monkeypatch.setattr(local, "MEMORY_BYTES_MAX", 20_000)
    inputs, expected = generated(tmp_path, rows=5000)
    assert expected == sums(inline(inputs=inputs, pipeline=pipeline()))


@pytest.mark.ci
def test_one_task_may_read_all_named_inputs_as_tables(tmp_path):
    def reduce(records, params):
        sales = records.to_pandas("orders").merge(records.to_pandas("users"), on="user")
        yield Columns(sales.groupby("city")["amount"].sum())

    def frames(file, size, url):
        yield from pd.read_csv(file, chunksize=7)

    def batches(interface, state, label, tables):
        for table in tables:
            interface.partitioned_output(3).add(Columns(table, "user"))

    inputs, expected = generated(tmp_path)
    assert expected == sums(inline(inputs=inputs, reduce_reader=READERS, reduce=reduce))
    readers = READERS | {"users": frames}
    first = ("group_all", Stage("read", process=batches, input_chain=readers, combine=True))
    assert expected == sums(inline(inputs=inputs, pipeline=[first, *pipeline()[1:]]))


@pytest.mark.ci
def test_tables_of_a_map_have_the_name_of_their_input_unless_it_gives_another(tmp_path):
    def twice(batch, params):
        yield Columns(batch, "user")
        yield Columns(batch, "user", name="all")

    def sizes(records, params):
        return [(name, len(records.to_arrow(name))) for name in records.table_names()]

    orders = generated(tmp_path)[0]["orders"]
    run = partial(inline, reduce=sizes, partitions=None)
    job = run(inputs={"a": orders, "b": orders}, map_reader=parquet_reader, map=twice)
    assert {"a": 300, "b": 300, "all": 600} == dict(job.result())
    stored = inline(inputs={"a": orders}, map_reader=parquet_reader, map=twice).wait()
    assert {"c": 600} == dict(run(inputs={"c": stored}).result())
    job = run(inputs={"d": stored}, map_reader=arrow_reader, map=twice)
    assert {"d": 600, "all": 600} == dict(job.result())


@pytest.mark.ci
def test_rows_become_a_table_with_all_their_columns(tmp_path):
    rows = [{"a": 1}, {"b": "x", "a": 2**60 + 1}]
    (tmp_path / "rows").write_text("\n".join(map(json.dumps, rows)))
    job = inline(
        input=[tmp_path / "rows"],
        reduce_reader=json_reader,
        reduce=lambda records, params: [Columns(records.to_arrow())],
    )
    assert {"a": [1, 2**60 + 1], "b": [None, "x"]} == job.result().to_arrow().to_pydict()


@pytest.mark.parametrize("as_table", [False, True])
def test_partitioned_output_assigns_the_same_labels_as_a_classic_map(as_table):
    def records(*_):
        keys = [f"k{number}" for number in range(50)]
        return [Columns(pa.table({"key": keys}), "key")] if as_table else [(key, 1) for key in keys]

    def write(interface, *_):
        for record in records():
            interface.partitioned_output(5).add(*([record] if as_table else record))

    def labels(pairs, params):
        return [(key, this_partition()) for key, _ in pairs]

    def read(interface, state, label, pairs):
        for key, _ in pairs:
            interface.output(0).add(key, label)

    classic = inline(input=["raw://x"], map=records, reduce=labels, partitions=5)
    stages = [("split", Stage(process=write)), ("split", Stage(process=read))]
    assert dict(classic.result()) == dict(inline(input=["raw://x"], pipeline=stages).result())


@pytest.mark.ci
def test_a_task_may_alternate_between_labels_and_write_tables_without_rows():
    def write(interface, *_):
        for number in range(6):
            interface.output(number % 2).add(Columns(pa.table({"n": [number]})))
        interface.output(-7).add(Columns(pa.table({"n": [1]}).slice(1)))

    def read(interface, state, label, records):
        interface.output(0).add(label, records.to_arrow()["n"].to_pylist())

    stages = [("split", Stage(process=write)), ("group_label", Stage(process=read))]
    job = inline(input=["raw://x"], pipeline=stages)
    assert {0: [0, 2, 4], 1: [1, 3, 5], -7: []} == dict(job.result())


def one_row(keys=()):
    return Columns(pa.table({"n": [1]}), keys)


@pytest.mark.ci
@pytest.mark.parametrize(
    ("write", "message"),
    [
        (lambda out, _: out.output(0).add(one_row().table), r"Columns\(table.*got a Table"),
        (lambda out, _: out.output(0).add("key"), "add takes a key and a value"),
        (lambda out, _: out.partitioned_output(2).add(one_row()), "names of its key columns"),
        (lambda out, _: out.partitioned_output(0), "an integer of 1 or more"),
        (lambda out, _: [out.output(0).add(1, 2), out.output(1).add(one_row())], "after pairs"),
        (lambda out, _: [out.output(0).add(one_row()), out.output(1).add(1, 2)], "after Columns"),
        (lambda out, text: out.output(0).add(*([one_row()] if text == "a" else (1, 2))), "others"),
    ],
)
def test_output_that_would_lose_rows_or_separate_equal_keys_is_refused(write, message):
    stages = [
        ("split", Stage(process=lambda out, state, label, texts: write(out, next(texts)))),
        ("group_label", Stage(process=lambda out, state, label, records: len(list(records)))),
    ]
    with pytest.raises(BadRecord, match=message):
        inline(input=["raw://a", "raw://b"], pipeline=stages)


def test_a_pipeline_tells_its_program_of_a_mistyped_parquet_column(cluster, tmp_path, capsys):
    def count(interface, state, label, batches):
        interface.output(label).add("rows", sum(map(len, batches)))

    inputs, _ = generated(tmp_path)
    reader = partial(parquet_reader, columns=["user", "amuont"])
    read = Stage("read", process=count, input_chain=[reader])
    Job("typo", cluster).run(input=[inputs["orders"]], pipeline=[("split", read)]).result(60)
    assert capsys.readouterr().err.count("has no column 'amuont'") == 3  # once for each file
