"""The condition of a run's interval, and strings with offsets, judged by Python's datetimes."""

import json
import pickle
from datetime import UTC, date, datetime, timedelta
from itertools import pairwise
from zoneinfo import ZoneInfo

import pytest

pytest.importorskip("duckdb")

import duckdb
import pyarrow as pa
from pyarrow import parquet

import peerdisco
from peerdisco import BadQuery, from_items, query, read, sql
from peerdisco.client.runs.interval import Interval
from peerdisco.dataset.writes import first_load

BERLIN = ZoneInfo("Europe/Berlin")
START = datetime(2026, 3, 4, 2, 30, tzinfo=BERLIN)
END = datetime(2026, 3, 5, 2, 30, 0, 400_000, tzinfo=BERLIN)
NIGHT = Interval(START, END)
SECOND = timedelta(seconds=1)
TIMES = [time.astimezone(UTC) for time in (START - SECOND, START, END.replace(microsecond=0))]
TIMES.append(TIMES[-1] + SECOND)
INSIDE = [1, 2]


def ids(dataset):
    return sorted(row["id"] for row in dataset.collect(runner="inline"))


def events(data_type, name="created", zone=UTC):
    times = (
        TIMES if data_type.tz else [each.astimezone(zone).replace(tzinfo=None) for each in TIMES]
    )
    return pa.table({"id": range(len(times)), name: pa.array(times, data_type)})


@pytest.mark.quick
def test_an_interval_is_a_pair():
    interval = peerdisco.run_interval()
    start, end = interval
    assert interval == (None, peerdisco.run_time()) == (start, interval[1]) == (interval[0], end)
    assert pickle.loads(pickle.dumps(NIGHT)).contains("a") == NIGHT.contains("a")
    with pytest.raises(ValueError, match="unknown time zone"):
        NIGHT.contains("a", zone="Berlin")


@pytest.mark.ci("None-None-ns")
@pytest.mark.parametrize("unit", ["s", "us", "ns"])
@pytest.mark.parametrize(
    ("own_zone", "zone"), [(None, None), (None, "America/Lima"), ("Asia/Tokyo", "America/Lima")]
)
def test_every_type_of_timestamp_is_selected_exactly(unit, own_zone, zone, tmp_path):
    name = 'a "b".c $d 2026-03-05'
    table = events(pa.timestamp(unit, own_zone), name, ZoneInfo(zone or "UTC"))
    parquet.write_table(table, tmp_path / "events.parquet", row_group_size=1)
    night = NIGHT.contains(name, zone=zone)
    assert ids(from_items(table).filter(night)) == INSIDE
    assert ids(query(f"from t where {night}", t=read(tmp_path / "events.parquet"))) == INSIDE


@pytest.mark.ci
@pytest.mark.parametrize(
    ("zone", "change"),
    [
        ("Europe/Berlin", datetime(2026, 10, 25, 1, tzinfo=UTC)),
        ("Europe/Berlin", datetime(2026, 3, 29, 1, tzinfo=UTC)),
        ("Australia/Lord_Howe", datetime(2026, 4, 4, 15, tzinfo=UTC)),
    ],
)
def test_each_local_time_is_loaded_once_while_the_clocks_change(zone, change):
    written = [change + timedelta(minutes=minutes) for minutes in range(-90, 90, 5)]
    runs = [change + timedelta(minutes=minutes) for minutes in (-95, -50, -20, 0, 10, 45, 95)]
    loaded = []
    for start, end in pairwise(run.astimezone(ZoneInfo(zone)) for run in runs):
        arrived = [time.astimezone(ZoneInfo(zone)) for time in written if time < end]
        local = [time.replace(tzinfo=None) for time in arrived]
        rows = duckdb.from_arrow(pa.table({"id": range(len(local)), "at": local}))
        loaded += rows.filter(Interval(start, end).contains("at", zone=zone))["id"].fetchall()
    assert sorted(loaded) == [(number,) for number in range(len(written))]


@pytest.mark.quick
def test_dates_and_numbers_are_refused():
    rows = from_items(pa.table({"day": [date(2026, 3, 4)], "n": [1]}))
    with pytest.raises(BadQuery, match="can split a day"):
        rows.filter(f"n = 1 or {NIGHT.contains('DAY')}")
    with pytest.raises(BadQuery, match="can split a day"):
        query(f"select n from (select * from t) where {NIGHT.contains('day')}", t=rows)
    with pytest.raises(BadQuery, match="to_timestamp"):
        rows.filter(NIGHT.contains("n"))


@pytest.mark.parametrize("has_offsets", [False, True])
def test_the_advice_for_strings_works(has_offsets, tmp_path):
    path = tmp_path / "events.jsonl"
    times = [
        each.astimezone(BERLIN) if has_offsets else each.replace(tzinfo=None) for each in TIMES
    ]
    rows = [{"id": n, "created": time.isoformat()} for n, time in enumerate(times)]
    path.write_text("\n".join(map(json.dumps, rows)))
    with pytest.raises(BadQuery, match="created='created::timestamptz'"):
        ids(read(path).filter(NIGHT.contains("created")))
    converted = read(path).with_columns(created="created::timestamptz")
    assert ids(converted.filter(NIGHT.contains("created"))) == INSIDE
    with pytest.raises(BadQuery, match="in another format"):
        ids(read(path).filter(f"created < '{END.isoformat()}'"))


@pytest.mark.ci
@pytest.mark.parametrize(("name", "content"), [("a.csv", "id,created\n"), ("a.jsonl", "")])
def test_an_interval_filter_on_an_empty_file_selects_nothing(name, content, tmp_path):
    (tmp_path / name).write_text(content)
    for condition in (NIGHT.contains("created", zone=BERLIN), f"created < '{END.isoformat()}'"):
        assert ids(read(tmp_path / name).filter(condition)) == []


COMPARISONS = [
    "created >= '{0}' and created < '{1}'",
    "created between '{0}' and '{1}'",
    "created in ('{0}', '{2}')",
    "greatest(created, '{0}') = created and '{1}' > created",
]


@pytest.mark.parametrize("template", COMPARISONS)
def test_an_offset_is_respected_or_refused(template):
    bounds = (START, END, END.replace(microsecond=0))
    condition = template.format(*(time.isoformat() for time in bounds))
    in_utc = template.format(*(time.astimezone(UTC).isoformat() for time in bounds))
    plain = from_items(events(pa.timestamp("us")))
    assert ids(from_items(events(pa.timestamp("us", "UTC"))).filter(condition)) == INSIDE
    assert ids(plain.filter(in_utc)) == INSIDE
    for attempt in (
        lambda: plain.filter(condition),
        lambda: from_items(events(pa.timestamp("ns"))).with_columns(is_new=condition),
        lambda: plain.group_by().agg(n=f"count(*) filter ({condition})"),
        lambda: query(f"select {condition.replace('created', 'max(created)')} from t", t=plain),
        lambda: plain.group_by().agg(is_new=condition.replace("created", "max(created)")),
        lambda: plain.join(plain.select(other="id"), where=f"id = other and {condition}"),
        lambda: query(f"select id from (from t) where {condition}", t=plain),
    ):
        with pytest.raises(BadQuery, match="offset would be ignored"):
            ids(attempt())


@pytest.mark.ci
def test_other_ways_to_lose_an_offset_are_refused(tmp_path):
    plain = from_items(events(pa.timestamp("us"))).with_columns(day="created::date")
    plain.write(tmp_path.as_uri(), partition_by="day", runner="inline")
    for condition in (
        sql("created < $end", end=END.isoformat()),
        f"created < timestamp '{END}' - interval 1 hour",
        "created < '2026-03-05 02:30:00 Europe/Berlin'",
        f"day < '{END}'",
    ):
        with pytest.raises(BadQuery, match="offset would be ignored"):
            read(tmp_path).filter(condition)
    for harmless in (f"day < '{END}'::date", f"created::varchar < '{START}'::varchar"):
        assert ids(read(tmp_path).filter(f"{harmless} and created::varchar <> '{END}'"))


@pytest.fixture
def peer(nodes):
    return peerdisco.connect(nodes[0].address)


def test_strings_with_offsets_can_be_the_keys_of_an_upsert(peer):
    rows = from_items([{"id": n, "at": str(time)} for n, time in enumerate(NIGHT)], peer=peer)
    rows.write("tag://offset-keys", mode="upsert", key="at")
    assert read("tag://offset-keys", peer=peer).count() == 2


def test_an_interval_without_a_start_removes_only_its_own_first_load(peer, monkeypatch):
    table = events(pa.timestamp("us"))

    def load(schedule, interval, rows=table, **options):
        attempt = schedule and type("Attempt", (), {"schedule": schedule})
        monkeypatch.setattr(first_load, "current_attempt", lambda: attempt)
        night = f"id >= 0 and {interval.contains('created')}"
        from_items(rows, peer=peer).filter(night).write(
            "tag://first-load", replace_where=night, **options
        )
        return sorted(row["id"] for row in read("tag://first-load", peer=peer).collect())

    assert load("load", Interval(None, START)) == [0]
    assert load("load", Interval(None, END)) == [0, 1, 2]
    for other in ("other", None):
        with pytest.raises(BadQuery, match=r"has no start.*--since"):
            load(other, Interval(None, END), table[2:])
    assert load("load", NIGHT, table[2:], allow_shrink=True) == [0, 2]
    with pytest.raises(BadQuery, match="has no start"):
        load("load", Interval(None, END))
    with pytest.raises(BadQuery, match="offset would be ignored"):
        from_items(table, peer=peer).write("tag://first-load", replace_where=f"created < '{END}'")


def test_every_version_in_the_history_of_a_new_table_can_be_read(peer):
    from_items([{"id": 1}], peer=peer).write("tag://two-versions", mode="append")
    versions = [
        event.version for event in peer.tag_history("two-versions").events if event.readable
    ]
    tables = [read("tag://two-versions", version=version, peer=peer) for version in versions]
    assert [table.filter("id = 1").count() for table in tables] == [1, 0]
