"""Joins whose keys cannot meet, and whose tables have no rows."""

import gzip
from datetime import date

import pytest

from peerdisco import Columns, Job, Stage, csv_reader
from peerdisco.dataflow.errors import BadRecord
from peerdisco.functions import parquet_reader, this_input_name

pytestmark = pytest.mark.ci

pa = pytest.importorskip("pyarrow")
parquet = pytest.importorskip("pyarrow.parquet")

NAMED = {"a": ["raw://a"], "b": ["raw://b"]}


def keyed(name, params):
    yield Columns(pa.table(params[name]), list(params[name]), name)


def as_tables(records, params):
    return [(name, len(records.to_arrow(name))) for name in "ab"]


def as_pairs(records, params):
    return [(len(list(records)), 0)]


def run(a, b, peer=None, **options):
    options = {"map": keyed, "reduce": as_tables, "runner": None if peer else "inline"} | options
    return Job("keys", peer).run(params={"a": a, "b": b}, **options)


@pytest.mark.parametrize("reduce", [as_tables, as_pairs])
@pytest.mark.parametrize("partitions", [None, 9])
@pytest.mark.parametrize(
    "other", [{"id": [7]}, {"id": [0.5]}, {"id": [date(2026, 1, 1)]}, {"id": ["7"], "n": [1]}]
)
def test_incompatible_key_types_fail_a_join(other, partitions, reduce):
    with pytest.raises(BadRecord, match=r"'a' has the keys id \(string\), but the table 'b' has"):
        run({"id": ["7"]}, other, inputs=NAMED, partitions=partitions, reduce=reduce)


@pytest.mark.parametrize(
    ("one", "other"),
    [([7], [7.0]), (["7"], [b"7"]), (["7"], [None]), (["7"], pa.array([], pa.float64()))],
)
def test_compatible_key_types_do_not_fail_a_join(one, other):
    job = run({"id": one}, {"id": other}, inputs=NAMED, partitions=3)
    assert len(one) + len(other) == sum(count for _, count in job.result())


def test_incompatible_keys_of_unnamed_inputs_only_warn_once(cluster, capsys):
    job = run({"id": ["7"]}, {"id": [7]}, cluster, input=["raw://a", "raw://b"], partitions=2)
    job.wait()
    assert 2 == sum(count for _, count in job.result())
    assert 1 == capsys.readouterr().err.count("id (int64); convert them")


@pytest.mark.quick
def test_pairs_of_named_inputs_are_warned_of():
    def pairs(entry, params):
        yield params[this_input_name()], 1

    with pytest.warns(UserWarning, match="the keys are numbers and text"):
        run("7", 7, inputs=NAMED, map=pairs, reduce=as_pairs, partitions=None)


def pipeline(reader):
    def read(interface, state, label, records):
        interface.partitioned_output(2).add(Columns(records.to_arrow(), "id"))

    def pass_on(interface, state, label, records):
        interface.output(label).add(Columns(records.to_arrow("a")))

    return [
        ("split", Stage("read", process=read, input_chain=reader)),
        ("group_label", Stage("join", process=pass_on, combine=True)),
    ]


@pytest.mark.parametrize("as_url", [False, True])
@pytest.mark.parametrize("pack", [bytes, gzip.compress])
def test_a_csv_with_only_a_header_is_an_empty_table(tmp_path, pack, as_url):
    (path := tmp_path / "a").write_bytes(pack(b"id,city\n"))
    inputs = {"a": path.as_uri() if as_url else path}
    job = Job().run(inputs=inputs, pipeline=pipeline({"a": csv_reader}), runner="inline")
    assert {"id": [], "city": []} == job.result().to_arrow().to_pydict()


@pytest.mark.quick
def test_parquet_splits_without_row_groups_do_not_break_a_pipeline(tmp_path):
    parquet.write_table(table := pa.table({"id": range(2000)}), path := tmp_path / "a")
    stages = pipeline({"a": parquet_reader})
    job = Job().run(inputs={"a": path}, pipeline=stages, split_size="4K", runner="inline")
    assert table == job.result().to_arrow().sort_by("id")


@pytest.mark.quick
def test_an_empty_input_is_named_as_the_cause():
    with pytest.warns(UserWarning, match="empty"), pytest.raises(BadRecord, match="name is empty"):
        run({"id": [7]}, {}, inputs=NAMED | {"b": []})


@pytest.mark.quick
def test_a_pipeline_does_not_join_the_text_of_a_csv_with_integers(tmp_path):
    (tmp_path / "a").write_text("id\n7\n")
    parquet.write_table(pa.table({"id": [7]}), tmp_path / "b")
    stages = pipeline({"a": csv_reader, "b": parquet_reader})
    with pytest.raises(BadRecord, match=r"id \(string\), but .* id \(int64\); convert"):
        Job().run(inputs={one: tmp_path / one for one in "ab"}, pipeline=stages, runner="inline")
