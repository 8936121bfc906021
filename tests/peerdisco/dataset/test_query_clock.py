"""`now()` and the other clocks in `query`."""

import datetime as dt
from types import SimpleNamespace

import pytest

duckdb = pytest.importorskip("duckdb")
pytest.importorskip("pyarrow")

from peerdisco import BadQuery, from_items, jobpack, query  # noqa: E402 - after the skips
from peerdisco.client.jobs.traits import recorded_query_times  # noqa: E402
from peerdisco.client.runs import interval  # noqa: E402
from peerdisco.dataset.plan.query_times import find_times, restore_times  # noqa: E402
from peerdisco.dataset.query import translation  # noqa: E402
from peerdisco.dataset.sql import clock  # noqa: E402
from peerdisco.dataset.writes import jobs  # noqa: E402
from tests.differential.sql_judge import assert_same_table  # noqa: E402

EVENING = dt.datetime(2026, 3, 31, 23, 30, 0, 250, tzinfo=dt.UTC)
NIGHT = EVENING + dt.timedelta(minutes=10)
MORNING = EVENING + dt.timedelta(hours=9)


@pytest.fixture
def query_at(monkeypatch):
    def build(time, text, **arguments):
        monkeypatch.setattr(translation, "query_time", lambda: time)
        return query(text, **arguments)

    return build


@pytest.mark.quick
def test_the_methods_read_the_clock_as_a_query_does():
    clocks = [
        "now()",
        "current_date",
        "localtime",
        "age(t)::text",
        "t.age()::text",
        "ago(interval 1 day)",
    ]
    columns = {f"c{number}": text for number, text in enumerate(clocks)}
    given = from_items({"t": [dt.datetime(2026, 1, 1)], "current_time": [7]})  # noqa: DTZ001
    (row,) = given.select(a="now()", b="now()", c='"current_time"').collect(runner="inline")
    assert (row["a"], row["c"]) == (row["b"], 7)
    with clock.sharing_one_time():
        selected = given.filter("t < current_date").select(**columns)
        results = ", ".join(f"{text} as {name}" for name, text in columns.items())
        expected = query(f"select {results} from g", g=given)
    assert selected.to_arrow(runner="inline") == expected.to_arrow(runner="inline")


@pytest.mark.ci
def test_each_clock_has_the_value_that_duckdb_gives_it(query_at):
    text = """
        create view v as select now() a, current_date b;
        select *, current_timestamp, transaction_timestamp(), get_current_timestamp(), today(),
            localtimestamp, current_localtimestamp(), localtime, current_time::varchar,
            age(timestamp '2020-01-31 12:00')::varchar, age(date '2020-02-29')::varchar,
            age(timestamptz '2020-01-31 12:00+02')::varchar, ago(interval 1 month),
            (select current_date + 1 from (select 5 as "current_date")) as shadowed
        from v
    """
    with duckdb.connect() as database:
        database.execute("set TimeZone = 'UTC'; begin")
        ((now,),) = database.execute("select now()").fetchall()
        expected = database.sql(text).to_arrow_table()
    assert_same_table(query_at(now, text).collect(runner="inline").to_arrow(), expected)


def test_the_time_is_fixed_when_query_is_called():
    before = dt.datetime.now(dt.UTC)
    dataset = query("select distinct now() as value from t", t=from_items([1, 2, 3]))
    after = dt.datetime.now(dt.UTC)
    (time,) = dataset.collect(runner="inline")
    assert before <= time <= after


def test_a_run_uses_its_own_time_and_has_a_date_only_in_utc(monkeypatch):
    attempt = SimpleNamespace(time=EVENING.timestamp(), since=0, timezone="Asia/Tokyo")
    for module in (clock, interval):
        monkeypatch.setattr(module, "current_attempt", lambda: attempt)
    for today in ("current_date", "today()", "now()::date", "localtimestamp"):
        with pytest.raises(BadQuery, match=r"Asia/Tokyo.*run_time\(\)"):
            query(f"select {today}")
    rows = (
        query("select now(), timezone('Asia/Tokyo', now())::date").collect(runner="inline").rows()
    )
    assert [(EVENING, interval.run_time().date())] == list(rows)
    attempt.timezone = "UTC"
    rows = query("select now(), current_date").collect(runner="inline").rows()
    assert [(EVENING, EVENING.date())] == list(rows)


def test_the_cache_serves_only_the_same_time(query_at, nodes):
    def run(time, function):
        text = f"select max({function}) as value from t where value > 0"
        dataset = query_at(time, text, t=from_items([1, 2], tasks=1), peer=nodes[0].address)
        rows = dataset.collect(cache=True)
        return *rows, any(stage.reused for stage in rows.jobs[0].status().stages)

    assert [EVENING, NIGHT] == [run(time, "now()")[0] for time in (EVENING, NIGHT)]
    assert [(EVENING.date(), False), (EVENING.date(), True), (MORNING.date(), False)] == [
        run(time, "current_date") for time in (EVENING, NIGHT, MORNING)
    ]


def test_a_resumed_query_keeps_its_time(query_at, nodes, tmp_path):
    fixed = tmp_path / "fixed"

    def check(row):
        assert fixed.exists()
        return row

    def build(time):
        text = "select max(now()) a, current_date b from t where value < epoch(now())"
        return query_at(time, text, t=from_items([1, 2]), peer=nodes[0].address).map(check)

    with pytest.raises(AssertionError) as failure:
        build(EVENING).collect(retries=0)
    failed = failure.value.__cause__.job
    fixed.touch()
    rows = build(MORNING).collect(resume=failed)
    assert [(EVENING, EVENING.date())] == list(rows.rows())
    assert rows.jobs[0].status().stages[0].reused


def test_each_job_of_an_upsert_can_pass_its_time_on(query_at, nodes, monkeypatch):
    def upsert(time, **options):
        dataset = query_at(time, "select 1 id, now() as seen", peer=nodes[0].address)
        job = dataset.write("tag://clock", mode="upsert", key="id", **options)
        return jobpack.parse(job.cluster.job_pack(job.name), python=None).spec

    last = upsert(EVENING)
    assert 1 == len(recorded_query_times(last))
    monkeypatch.setattr(jobs, "ended_job_spec", lambda *_: last)  # as if that job had failed
    assert recorded_query_times(last) == recorded_query_times(upsert(MORNING, resume=last.name))


@pytest.mark.quick
def test_each_query_of_a_plan_gets_its_own_time_back(query_at):
    def build(first, second):
        inner = query_at(first, "select now() a, current_date b")
        text = "select a, b, count(*) over (order by today()) from t join range(1) on a < now()"
        return query_at(second, text, t=inner)._table

    earlier = find_times(build(EVENING, NIGHT))
    assert 3 == len(earlier)
    later = build(MORNING, MORNING + dt.timedelta(days=1))
    assert earlier == find_times(restore_times(later, earlier))
