"""A write without a mode creates a table, and replaces one only if that is safe."""

import json
import uuid
from contextlib import nullcontext
from datetime import UTC, datetime
from types import SimpleNamespace

import pytest

pytest.importorskip("duckdb")

from peerdisco import DDFS, BadJob, BadQuery, Job, JobError, connect, from_items, query, read, sql
from peerdisco.client.jobs import write_modes
from peerdisco.client.runs.interval import Interval
from peerdisco.client.steps import appends
from peerdisco.dataset.writes import forgotten_mode, reloading
from peerdisco.functions import parquet_reader
from peerdisco.spec.writing.output_guards import find_last_write
from peerdisco_common.rest.messages import TagEvent
from peerdisco_dht.tags.messages import Event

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
        monkeypatch.setattr(write_modes, "parts_in", lambda *_: {})
    url = f"tag://{uuid.uuid4().hex}" if "tag" in request.param else f"file://{tmp_path}/table/"
    return Target(url, {"runner": "inline"} if "inline" in request.param else {})


@pytest.mark.ci("tag", "folder")
def test_a_partition_is_erased_only_on_request(target, tmp_path):
    target.write(1, 2, **BY_DAY)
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
    for _ in range(2):  # Compactions hide how the rows have arrived.
        with pytest.raises(BadQuery, match=r"appended or updated\. .*Nothing was written$"):
            target.write(1, 2, **options)
        target.store(read(target.url).sort("created"), mode="replace", **options)
    assert target.days() == [1]
    target.write(2, mode="replace", **options)
    target.write(2, 3, **options)
    assert target.days() == [2, 3]


def test_a_second_load_into_the_only_partition_is_refused(target):
    target.write(1, mode="replace_partitions", **BY_DAY)
    with pytest.raises(BadQuery, match="mode='replace_partitions' to keep"):
        target.write(1, 1, **BY_DAY)
    assert target.days() == [1]


@pytest.mark.ci("folder")
@pytest.mark.parametrize("target", ["tag", "folder"], indirect=True)
def test_a_query_that_reads_its_table_needs_a_mode(target):
    target.write(1, 2)
    table = read(target.url)
    export = from_items([{"day": 3, "created": datetime(2026, 1, 3, tzinfo=UTC)}])
    new = export.join(table, on="day", how="anti")
    later = query("from e where day > (select max(day) from t)", e=export, t=table)
    for rows in (new, new.persist(), later, table.filter("day = 1")):
        with pytest.raises(BadQuery, match="rows that it reads from that table"):
            target.store(rows)
    target.store(new, mode="append")
    assert target.days() == [1, 2, 3]


@pytest.mark.parametrize("target", ["tag", "folder"], indirect=True)
@pytest.mark.parametrize("earlier", [[], [1]], ids=["new", "existing"])
def test_rows_that_are_appended_during_the_write_are_kept(target, earlier, monkeypatch):
    if earlier:
        target.write(*earlier)
    inspect = forgotten_mode.check_write

    def append_after_inspection(*arguments):
        guard = inspect(*arguments)
        target.write(2, mode="append")
        return guard

    monkeypatch.setattr(forgotten_mode, "check_write", append_after_inspection)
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
    target.store(night, mode="append")
    assert target.days() == [1, 1]
    target.store(night, mode="replace")
    assert target.days() == [1]


@pytest.fixture
def in_interval(monkeypatch):
    """Makes writes behave as in a run that uses an interval which begins on 2 January."""
    bounds = datetime(2026, 1, 2, tzinfo=UTC), datetime(2026, 1, 3, tzinfo=UTC)
    monkeypatch.setattr(write_modes, "uses_interval", lambda: True)
    monkeypatch.setattr(reloading, "find_bounds", lambda: bounds)
    monkeypatch.setattr(appends, "_added_to", set())
    monkeypatch.setattr(appends, "current_attempt", lambda: SimpleNamespace(folder=""))
    return bounds


@pytest.mark.ci("tag")
@pytest.mark.parametrize("target", ["tag", "folder"], indirect=True)
def test_a_run_replaces_a_table_only_with_what_it_has_added_to(target, in_interval):
    totals, report = (Target(f"tag://{uuid.uuid4().hex}", {}) for _ in range(2))
    for table in (target, totals, report):
        table.write(1)
    events = read(target.url)

    def refuses(rows):
        with pytest.raises(BadQuery, match="rows of earlier intervals"):
            totals.store(rows)

    refuses(events)
    target.write(2, mode="append")
    night = events.filter(sql("created >= $start", start=in_interval[0]))
    other = from_items([{"day": 2}])
    same_day = events.filter(sql("created::date = $day", day=in_interval[0].date()))
    for rows in (other, night, same_day, night.persist(), events.join(other, on="day").persist()):
        refuses(rows)
    assert totals.days() == [1]
    totals.store(events.filter(sql("created < $end", end=in_interval[1])).persist())
    report.store(query("select distinct day from t", t=read(totals.url)))
    assert report.days() == [1, 2]


@pytest.mark.parametrize("target", ["tag"], indirect=True)
@pytest.mark.parametrize("options", [{}, BY_DAY], ids=["plain", "partitioned"])
def test_the_history_of_a_tag_has_the_kind_of_its_last_write(target, options):
    name = target.url.removeprefix("tag://")
    target.write(1, 2, **options)
    plain = DDFS().get(name).version
    target.store(from_items([]), replace_where="day = 1")
    DDFS().setattr(name, "team", "sales")
    assert [event.kind for event in connect().tag_history(name).events[:3]] == [
        *("", "replace_where", "replace")
    ]
    with pytest.raises(BadQuery, match="appended"):
        target.write(2, 4, **options)
    DDFS().revert(name, plain)
    target.write(1, 2, 5, **options)
    target.write(6, mode="append", **options)
    DDFS().delete(name)
    target.write(7, mode="append", **options)
    DDFS().delete(name)
    DDFS().undelete(name)
    with pytest.raises(BadQuery, match="appended"):
        target.write(7, **options)
    assert target.days() == [7]


@pytest.mark.parametrize("target", ["tag"], indirect=True)
@pytest.mark.parametrize("mode", ["replace", "append"])
def test_a_copy_without_a_history_is_judged_by_its_parts(target, mode):
    target.write(1, mode=mode, **BY_DAY)
    copy = Target(f"{target.url}:copy", {})
    connect().replace(copy.url[6:], connect().tag(target.url[6:]).urls)
    with pytest.raises(BadQuery) if mode == "append" else nullcontext():
        copy.write(1, 2, **BY_DAY)
    assert copy.days() == ([1] if mode == "append" else [1, 2])


def run_job(target, *days, **options):
    def parse(line, params):
        yield json.loads(line), "job"

    arguments = {"input": [f"raw://{day}" for day in days], "map": parse} | options
    columns = {"output_format": "parquet", "output_columns": ["day", "source"]}
    Job().run(output=target.url, **columns | arguments, **target.options).wait()


@pytest.mark.ci("tag")
@pytest.mark.parametrize("target", ["tag", "folder", "inline tag"], indirect=True)
def test_a_job_has_the_modes_of_a_dataset(target):
    run_job(target, 0)
    run_job(target, 1)
    run_job(target, 2, 3, mode="append")
    target.store(from_items([{"day": 4, "source": "query"}]), mode="append")
    run_job(target, 5, mode="append")
    run_job(target, 6, mode="append", map=lambda line, params: ())
    with pytest.raises(BadJob, match="rows that were appended"):
        run_job(target, 6)
    with pytest.raises(Exception, match="double values to the column 'day', which is int64"):
        run_job(target, 6.5, mode="append")
    with pytest.raises(Exception, match="got day, source and day, other"):
        run_job(target, 6, mode="append", output_columns=["day", "other"])
    with pytest.raises(BadJob, match="only Parquet"):
        run_job(target, 6, mode="append", output_format="csv")
    assert target.days() == [1, 2, 3, 4, 5]
    run_job(target, 7, mode="replace")
    run_job(target, 8)
    assert target.days() == [8]


@pytest.mark.parametrize("target", ["tag", "folder"], indirect=True)
def test_a_job_that_reads_its_output_needs_a_mode(target):
    def copy(row, params):
        yield row["day"][0].as_py(), "copy"

    run_job(target, 1, mode="append")
    options = {
        "input": [target.url.removeprefix("tag://")],
        "map_reader": parquet_reader,
        "map": copy,
    }
    with pytest.raises(BadJob, match="rows that it reads from that table"):
        run_job(target, **options)
    run_job(target, mode="replace", **options)
    with pytest.raises(BadJob, match="rows that were appended"):
        run_job(target, 2)
    assert target.days() == [1]


@pytest.mark.parametrize("target", ["tag", "folder"], indirect=True)
def test_appends_give_types_to_columns_without_values(target):
    for records in ([], [(1, None)], [(2, "a")], [(None, None)], [(3, "b")]):
        run_job(target, 0, mode="append", map=lambda line, params: params, params=records)
    target.store(from_items([{"day": 4, "source": "c"}]), mode="append")
    rows = list(read(target.url).sort("day").collect().rows())
    assert rows == [(1, None), (2, "a"), (3, "b"), (4, "c"), (None, None)]


@pytest.mark.parametrize("target", ["hidden folder"], indirect=True)
def test_the_commit_of_a_job_checks_a_folder_that_only_nodes_see(target):
    target.store(from_items([{"day": 4, "source": "query"}]), mode="append")
    with pytest.raises(JobError, match="rows that were appended"):
        run_job(target, 1)
    assert target.days() == [4]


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


@pytest.mark.quick
@pytest.mark.parametrize(
    ("what", "job", "summary", "is_replaced"),
    [
        ("replace", "job", "replaced the table with 3 rows", True),
        ("replace", "job", "", True),
        ("replace", "", "", False),
        ("append", "job", "", False),
        ("replace", "job", "rewrote the table with 3 rows", False),
        ("replace", "job", "upserted 1 row, replacing 1", False),
    ],
)
def test_events_of_earlier_releases_are_judged_by_their_summaries(what, job, summary, is_replaced):
    stored = Event(1, 0.0, "me", what, detail=job, summary=summary)
    shown = TagEvent(version=1, at=0.0, what=what, job=job, summary=summary)
    for event in (stored, shown):
        assert (find_last_write([event]) == "replace") == is_replaced
