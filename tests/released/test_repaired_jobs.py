"""Jobs that were written for an earlier release get what they got, or are told what has changed."""

from decimal import Decimal
from functools import partial

import pytest

from peerdisco import Columns, Job
from peerdisco.functions import parquet_reader, sum_combiner, sum_reduce

pytestmark = [pytest.mark.ci, pytest.mark.filterwarnings("error")]

LONG = Decimal("1234567890.12345678901234567890123456789")


def run(**options):
    return Job("earlier").run(runner="inline", **{"input": ["raw://x"], **options}).result()


def given(line, params):
    return params


@pytest.mark.parametrize("combiner", [None, sum_combiner, partial(sum_combiner)])
def test_the_sum_of_one_value_is_that_value(combiner):
    pairs = [("long", LONG), ("one", True), ("two", True), ("two", True)]
    with pytest.warns(UserWarning, match="that boolean instead of 1"):
        sums = dict(run(map=given, params=pairs, combiner=combiner, reduce=sum_reduce))
    assert [str(LONG), "True", "2"] == [str(sums[key]) for key in ("long", "one", "two")]
    run(map=given, params=pairs[2:], combiner=combiner, reduce=sum_reduce)


@pytest.mark.quick
def test_counted_booleans_are_integers_in_a_table(tmp_path):
    parquet = pytest.importorskip("pyarrow.parquet")
    with pytest.warns(UserWarning, match="int.flag"):
        counts = run(map=given, params=[("a", True), ("b", True), ("b", True)], reduce=sum_reduce)
    counts.save(tmp_path / "saved.parquet")
    for table in (counts.to_arrow(), parquet.read_table(tmp_path / "saved.parquet")):
        assert ["1", "2"] == sorted(map(str, table["value"].to_pylist()))


@pytest.mark.parametrize("columns", [["tip", "city"], ["tip"]], ids=str)
def test_a_column_that_some_files_lack_is_left_out_of_these_with_a_warning(tmp_path, columns):
    pa, parquet = pytest.importorskip("pyarrow"), pytest.importorskip("pyarrow.parquet")
    parquet.write_table(pa.table({"city": ["Oslo", "Rome"]}), tmp_path / "old")
    parquet.write_table(pa.table({"city": ["Bern"], "tip": [3]}), tmp_path / "new")
    with pytest.warns(UserWarning, match="old has no column 'tip': it has city"):
        found = run(
            input=[tmp_path / "old", tmp_path / "new"],
            map_reader=partial(parquet_reader, columns=columns),
            map=lambda batch, params: [(len(batch), batch.schema.names)],
        )
    assert {2: columns[1:], 1: columns} == dict(found)


class Customer:
    def __init__(self, name):
        self.name = name


def buyers(line, params):
    ada = Customer("ada")
    for _ in range(3):
        yield "tea", ada


def counting(keep):
    def combiner(key, value, buffer, done, params):
        if done:
            return [(key, len(kept)) for key, kept in buffer.items()]
        buffer[key] = keep(buffer.get(key, ()), value)
        return None

    return combiner


@pytest.mark.quick
def test_a_combiner_that_relies_on_object_identity_causes_a_warning():
    with pytest.warns(UserWarning, match=r"class Customer.* values are copied"):
        run(map=buyers, combiner=counting(lambda kept, one: {*kept, one}))


@pytest.mark.parametrize(
    ("keep", "count"),
    [(lambda kept, one: [*kept, one], 3), (lambda kept, one: {*kept, one.name}, 1)],
)
def test_a_combiner_that_ignores_object_identity_causes_no_warning(keep, count):
    assert [("tea", count)] == list(run(map=buyers, combiner=counting(keep)))


class Counter:
    def count(self, line, params):
        return [(line, params is None)]

    def __call__(self, line, settings):
        return [(line, settings is None)]


@pytest.mark.quick
def test_a_reduce_that_expects_nan_for_missing_integers_gets_a_hint():
    pytest.importorskip("pandas")
    pa = pytest.importorskip("pyarrow")

    def large(records, params):
        return [(value, 1) for value in records.to_pandas()["n"] if value > 1]

    with pytest.raises(TypeError, match=r"to_pandas\(\) gives pandas.NA"):
        run(
            map=lambda line, params: [Columns(pa.table({"k": [1, 1], "n": [2, None]}), keys=["k"])],
            reduce=large,
            partitions=1,
        )


def test_a_program_sees_the_warning_of_a_combiner_without_asking_for_events(whole_node, capsys):
    combiner = counting(lambda kept, one: {*kept, one})
    Job("buyers", whole_node.address).run(input=["raw://x"], map=buyers, combiner=combiner).result()
    assert "class Customer" in capsys.readouterr().err
