"""Jobs and checks that the tests of several object stores share."""

import pytest

import peerdisco
from peerdisco import Job


def run(inputs, **options):
    return Job("lines").run(
        input=inputs, map=lambda line, _: [(line, 1)], runner="inline", **options
    )


def write(url, *words):
    return list(run([f"raw://{one}" for one in words], output=url, output_format="text").result())


def check_partitions_and_appends(url):
    pytest.importorskip("duckdb")
    rows = [{"n": n, "shop": shop} for n, shop in enumerate(["007", "a/b %", None, ""])]
    steps = [
        ("replace", None, rows[:1], rows[:1]),
        ("append", None, rows[1:2], rows[:2]),
        ("replace", "shop", rows[1:], rows[1:]),
        ("append", "shop", rows[:2], [*rows[:2], *rows[1:]]),
        ("replace_partitions", "shop", rows[1:2], rows),
    ]
    for mode, by, written, expected in steps:
        peerdisco.from_items(written).write(url, partition_by=by, mode=mode, runner="inline")
        assert expected == list(peerdisco.read(f"{url}/").sort("n").collect(runner="inline"))
    with pytest.raises(peerdisco.PeerdiscoError, match="If this URL is a folder, end it with"):
        peerdisco.read(url)
    assert 1 == peerdisco.read(f"{url}/").filter("shop = 'a/b %'").count(runner="inline")
