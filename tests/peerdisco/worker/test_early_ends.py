"""A job that would lose records, or split a group, gives the right result or fails."""

import csv
from itertools import starmap

import pytest

from peerdisco import Job, csv_reader
from peerdisco.util import kvgroup

pytestmark = pytest.mark.ci


def kept(key, value=1):
    return next(letter for letter in "ac" if letter == key), value


def letters(line, params):
    return [(letter, 1) for letter in line]


def combiner(key, value, buffer, done, params):
    return map(kept, buffer) if done else buffer.update({key: value})


def run(**options):
    usual = {"input": ["raw://abc"], "map": letters, "partitions": None}
    return list(Job().run(runner="inline", **usual | options).result())


@pytest.mark.parametrize(
    "options",
    [
        {"reduce": lambda records, params: starmap(kept, sorted(records))},
        {
            "map": lambda line, params: map(kept, line) if line else [],
            "input": ["raw://", "raw://abc"],
        },
        {"map_reader": lambda file, size, url: filter(kept, file.read().decode())},
        {"combiner": combiner},
        {"map": lambda line, params: map(kept, line), "max_bad_records": 5},
    ],
)
def test_a_stop_iteration_that_would_truncate_records_fails(options):
    with pytest.raises(ValueError, match=r"kept raised StopIteration \(test_early_ends.py"):
        run(**options)


def count(records, params):
    return [(key, sum(ones)) for key, ones in kvgroup(records)]


@pytest.mark.parametrize(
    ("options", "count_of_b"),
    [
        ({}, 3),
        ({"sort": True}, 3),
        ({"reduce_init": lambda records, params: next(records) and None}, 2),
        ({"map": None, "reduce_reader": lambda file, *_: letters(file.read().decode(), None)}, 3),
    ],
)
def test_kvgroup_sorts_the_records_of_a_reduce(options, count_of_b):
    assert [("a", 2), ("b", count_of_b)] == run(input=["raw://babab"], reduce=count, **options)


@pytest.mark.filterwarnings("error")
def test_an_iterator_that_comes_to_its_end_is_accepted():
    def reduce(records, params):
        return map(dict.popitem, csv.DictReader(key for key, _ in sorted(records)))

    assert [("a", "b"), ("a", "c")] == run(reduce=reduce)


def test_rows_that_a_quote_joins_fail_the_task(bench):
    functions = {"map_reader": csv_reader, "map": lambda row, params: row.items()}
    error = bench.fail("map", functions, bench.text('n\tsize\n1\t"big\n2\t7"\n')).error
    assert "line 2: a quote joins 2 lines" in error.message
