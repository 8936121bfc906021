"""A write without a mode replaces a table, unless it would erase a partition or appended rows."""

import uuid
from datetime import UTC, datetime

import pytest

pytest.importorskip("duckdb")

from peerdisco import DDFS, BadQuery, from_items, query, read
from peerdisco.client.runs.interval import Interval
from peerdisco.dataset.writes import forgotten_mode

JANUARY = Interval(*(datetime(2026, month, 1, tzinfo=UTC) for month in (1, 2))).contains("created")
BY_DAY = {"partition_by": "day"}
PLACES = ["tag", "folder", "hidden folder", "inline tag"]


class Target:
    def __init__(self, url, options):
        self.url = url
        self.options = options

    def write(self, *days, **options):
        rows = [{"day": day, "created": datetime(2026, 1, day, tzinfo=UTC)} for day in days]
        self.store(from_items(rows, tasks=1), **options)

    def store(self, rows, **options):
        rows.write(self.url, **self.options, **options)

    def days(self):
        return sorted(read(self.url).collect()["day"])


@pytest.fixture(params=PLACES)
def target(request, nodes, monkeypatch, tmp_path):
    monkeypatch.setenv("PEERDISCO", nodes[0].address)
    if request.param == "hidden folder":  # Only the nodes can see it.
        monkeypatch.setattr(forgotten_mode, "parts_in", lambda *_: {})
    url = f"tag://{uuid.uuid4().hex}" if "tag" in request.param else f"file://{tmp_path}/table/"
    return Target(url, {"runner": "inline"} if "inline" in request.param else {})


@pytest.mark.ci("tag", "folder")
def test_a_partition_is_erased_only_on_request(target, tmp_path):
    target.write(1, 2, **BY_DAY)
    target.write(2, mode="replace_partitions", **BY_DAY)
    target.write(1, 2, 3, **BY_DAY)
    for days, options in [((3, 4), BY_DAY), ((1, 2, 3), {}), ((1,), {"partition_by": "created"})]:
        with pytest.raises(BadQuery, match=r"erase the partition day=1\. .*mode='replace' to"):
            target.write(*days, **options)
    with pytest.raises(BadQuery, match="erase the partition"):
        target.store(from_items([{"day": 1, "id": 1}]).filter("false"), **BY_DAY)
    assert not list(tmp_path.glob("table/_temporary/*/*"))
    finer = from_items([{"day": day, "shop": "a", "id": 1} for day in (1, 2, 3)])
    target.store(finer, partition_by=["shop", "day"])
    assert target.days() == [1, 2, 3]
    target.write(4, mode="replace", **BY_DAY)
    assert target.days() == [4]


@pytest.mark.ci("folder-plain")
@pytest.mark.parametrize("options", [{}, BY_DAY], ids=["plain", "partitioned"])
def test_appended_rows_are_erased_only_on_request(target, options):
    target.write(1, mode="append", **options)
    for _ in range(3):  # Compactions hide how the rows have arrived.
        with pytest.raises(BadQuery, match=r"rows that were appended\. .*Nothing was written$"):
            target.write(1, 2, **options)
        target.store(read(target.url).sort("created"), **options)
    assert target.days() == [1]
    target.write(2, mode="replace", **options)
    if not target.options:
        target.store(read(target.url).filter("day > 0"), **options)
    target.write(2, 3, **options)
    assert target.days() == [2, 3]


@pytest.mark.parametrize("target", ["tag", "folder"], indirect=True)
@pytest.mark.parametrize("earlier", [[], [1]], ids=["new", "existing"])
def test_rows_that_are_appended_during_the_write_are_kept(target, earlier, monkeypatch):
    if earlier:
        target.write(*earlier)
    inspect = forgotten_mode._inspect

    def append_after_inspection(*arguments):
        guard = inspect(*arguments)
        target.write(2, mode="append")
        return guard

    monkeypatch.setattr(forgotten_mode, "_inspect", append_after_inspection)
    with pytest.raises(BadQuery, match="rows that were appended"):
        target.write(3)
    assert target.days() == [*earlier, 2]


def test_one_interval_does_not_replace_earlier_rows(target):
    rows = from_items([{"day": 1, "created": datetime(2026, 1, 1, tzinfo=UTC)}])
    night = rows.filter(JANUARY)
    target.store(night)
    selected = query(f"select * from rows where {JANUARY}", rows=rows)
    for load in (night, night.persist(), selected, night.group_by("day").count()):
        with pytest.raises(BadQuery, match="replace_where to keep them"):
            target.store(load)
    target.store(read(target.url).union(night))
    assert target.days() == [1, 1]
    target.store(night, mode="replace")
    assert target.days() == [1]


@pytest.mark.parametrize("target", ["tag"], indirect=True)
def test_the_history_of_a_tag_shows_whether_it_has_added_rows(target):
    name = target.url.removeprefix("tag://")
    target.store(
        from_items([{"day": 1, "created": datetime(2025, 1, 1, tzinfo=UTC)}]).filter(JANUARY)
    )
    target.store(
        from_items([{"day": 1, "created": datetime(2026, 1, 1, tzinfo=UTC)}]).filter(JANUARY)
    )
    target.write(1, 2)
    target.store(from_items([]), replace_where="day = 1")
    target.write(1, 2)
    plain = DDFS().get(name).version
    target.write(3, replace_where="day = 3")
    with pytest.raises(BadQuery, match="appended"):
        target.write(4)
    DDFS().revert(name, plain)
    target.store(read(target.url).sort("day"))
    target.write(5)
    target.write(6, mode="append")
    DDFS().delete(name)
    target.write(7, mode="replace_partitions", **BY_DAY)
    target.write(7, 8, **BY_DAY)
    assert target.days() == [7, 8]


@pytest.mark.parametrize("target", ["tag", "inline tag"], indirect=True)
def test_changes_that_rewrite_every_file_do_not_hide_added_rows(target):
    target.write(1)
    target.write(1, 2, mode="upsert", key="day")
    with pytest.raises(BadQuery, match="appended"):
        target.write(3)
    target.write(1, mode="replace")
    target.write(2, mode="append")
    target.store(from_items([]), replace_where="day = 1")
    with pytest.raises(BadQuery, match="appended"):
        target.write(3)
    assert target.days() == [2]


@pytest.mark.parametrize("target", ["folder"], indirect=True)
def test_reading_one_partition_is_not_reading_the_table(target):
    target.write(1, 2, **BY_DAY)
    first, second = (read(f"{target.url}day={day}") for day in (1, 2))
    with pytest.raises(BadQuery, match="erase the partition day=2"):
        target.store(first, **BY_DAY)
    target.store(first.union(second).filter("day = 2"), **BY_DAY)
    assert target.days() == [2]
