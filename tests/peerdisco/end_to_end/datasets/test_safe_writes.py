"""Rewrites, upserts and `replace_where` beside other writes, and after failures."""

import datetime as dt
import uuid
from concurrent.futures import ThreadPoolExecutor
from decimal import Decimal

import pytest

pytest.importorskip("duckdb")

import pyarrow as pa

from peerdisco import (
    DDFS,
    BadJob,
    BadQuery,
    Job,
    JobError,
    NotFound,
    Refused,
    WriteConflict,
    from_items,
    read,
)
from tests.peerdisco.end_to_end.tables import before_commit

BY_DAY = {"partition_by": "day"}
UPSERT = {"mode": "upsert", "key": "id"}
INLINE = {"runner": "inline"}


class Orders:
    """A table of (id, day, amount), which begins with one row on each of two days."""

    def __init__(self, cluster, target):
        self.cluster, self.target = cluster, target
        self.name = target.removeprefix("tag://")
        self.append((1, 1, 10), (2, 2, 20))

    def new(self, *rows):
        dictionaries = [dict(zip(("id", "day", "amount"), row, strict=True)) for row in rows]
        return from_items(dictionaries, tasks=1, peer=self.cluster)

    def append(self, *rows, mode="append", **options):
        self.new(*rows).write(self.target, mode=mode, **BY_DAY, **INLINE, **options)

    def read(self, **options):
        return read(self.target, peer=self.cluster, **options)

    def rewrite(self, rows, mode="replace"):
        rows.write(self.target, mode=mode, **BY_DAY)

    def rows(self, **options):
        return sorted(self.read(**options).collect(**INLINE).rows(["id", "day", "amount"]))

    def tag(self):
        return self.cluster.tag(self.name)


def new_tag():
    return f"tag://safe:{uuid.uuid4().hex}"


@pytest.fixture
def tag(cluster):
    return Orders(cluster, new_tag())


@pytest.fixture(params=["tag", "folder"])
def table(request, cluster, tmp_path):
    return Orders(cluster, new_tag() if request.param == "tag" else (tmp_path / "a b").as_uri())


@pytest.mark.quick("tag")
@pytest.mark.ci
def test_a_rewrite_removes_pruned_parts_and_keeps_a_concurrent_append(table):
    with before_commit(lambda: table.append((3, 1, 30))):
        table.rewrite(table.read().filter("day = 2").select("amount", "day", "id"))
    assert [(2, 2, 20), (3, 1, 30)] == table.rows()


def test_an_append_survives_a_compaction_that_commits_first(table):
    with before_commit(lambda: table.rewrite(table.read())):
        table.append((3, 1, 30))
    assert [(1, 1, 10), (2, 2, 20), (3, 1, 30)] == table.rows()


@pytest.mark.ci
def test_a_persisted_dataset_keeps_its_read_set_for_conflict_detection(table):
    kept = table.read().filter("id = 2").persist().persist()
    table.append((3, 1, 30))
    with pytest.raises(WriteConflict, match="only some of the query's reads"):
        table.rewrite(table.read().join(kept, on="id", how="semi"))
    table.rewrite(kept)
    assert [(2, 2, 20), (3, 1, 30)] == table.rows()


def test_a_persisted_dataset_replaces_its_own_writes_but_not_those_of_others(table):
    base = table.read().persist(**INLINE)
    doubled = base.with_columns(amount="amount * 2")
    table.rewrite(doubled)
    table.append((3, 1, 30))
    table.rewrite(base.filter("day = 1"), "replace_partitions")
    assert [(1, 1, 10), (2, 2, 40), (3, 1, 30)] == table.rows()
    table.rewrite(base)
    assert [(1, 1, 10), (2, 2, 20), (3, 1, 30)] == table.rows()
    table.append((2, 2, 21), mode="replace_partitions")
    table.rewrite(doubled.filter("day = 1"), "replace_partitions")
    with pytest.raises(WriteConflict, match="was removed"):
        table.rewrite(base)
    assert [(1, 1, 20), (2, 2, 21), (3, 1, 30)] == table.rows()


def test_a_persisted_dataset_is_written_back_several_times_without_partitions(table):
    base = table.read().persist(**INLINE)
    for factor in (2, 3):
        base.with_columns(amount=f"amount * {factor}").write(table.target, mode="replace", **INLINE)
    assert [(1, 1, 30), (2, 2, 60)] == table.rows()


def test_a_rewrite_conflicts_only_if_a_part_that_it_replaces_is_gone(table):
    doubled = table.read().filter("day = 1").with_columns(amount="amount * 2")
    with before_commit(lambda: table.append((2, 2, 21), mode="replace_partitions")):
        table.rewrite(doubled, "replace_partitions")
    assert [(1, 1, 20), (2, 2, 21)] == table.rows()
    rival = before_commit(lambda: table.append((1, 1, 11), mode="replace_partitions"))
    with rival, pytest.raises(WriteConflict, match="was removed"):
        doubled.write(table.target, mode="replace_partitions", retries=0, **BY_DAY)
    assert [(1, 1, 11), (2, 2, 21)] == table.rows()


def test_a_rewrite_conflicts_with_an_append_that_does_not_fit_it(table):
    with before_commit(lambda: table.append((3, 1, 30))), pytest.raises(WriteConflict):
        table.rewrite(table.read().drop("amount"))
    assert [(1, 1, 10), (2, 2, 20), (3, 1, 30)] == table.rows()


def test_a_rewrite_does_not_drop_a_column_that_was_added_after_read(table):
    earlier = table.read()
    noted = table.new((3, 1, 30)).with_columns(note="'a'")
    noted.write(table.target, mode="append", evolve_schema=True, **BY_DAY)
    with pytest.warns(UserWarning, match="'note' is new"), pytest.raises(WriteConflict):
        table.rewrite(earlier)
    assert "note" in table.read().columns


def test_a_rewrite_does_not_create_a_tag_that_was_deleted_meanwhile(tag, cluster):
    with before_commit(lambda: DDFS(cluster).delete(tag.name)), pytest.raises(WriteConflict):
        tag.rewrite(tag.read())
    with pytest.raises(NotFound):
        tag.tag()


def test_widening_conflicts_with_an_append_whose_values_it_has_not_checked(tag):
    with before_commit(lambda: tag.append((3, 1, 2**53 + 1))), pytest.raises(WriteConflict):
        tag.append((4, 1, 0.5), evolve_schema=True)
    assert [(1, 1, 10), (2, 2, 20), (3, 1, 2**53 + 1)] == tag.rows()


@pytest.mark.quick("parquet")
@pytest.mark.parametrize("form", ["parquet", "csv"])
def test_a_plain_folder_can_be_rewritten_through_a_pattern_again_and_again(tmp_path, form):
    from_items([{"n": 1, "m": 0}]).write(tmp_path.as_uri(), form, **INLINE)
    for _ in range(2):
        read(f"{tmp_path}/*").with_columns(n="n + 1").write(
            tmp_path.as_uri(), form, mode="replace", **INLINE
        )
    assert [{"n": 3, "m": 0}] == list(read(f"{tmp_path}/*").collect(**INLINE))


def test_an_upsert_moves_a_key_between_partitions_and_rewrites_only_its_part(tag):
    before = {entry[0] for entry in tag.tag().urls}
    for _ in range(2):
        tag.new((1, 3, 11), (5, 3, 50)).write(tag.target, **UPSERT)
        assert [(1, 3, 11), (2, 2, 20), (5, 3, 50)] == tag.rows()
    assert 1 == len(before.intersection(entry[0] for entry in tag.tag().urls))


@pytest.mark.quick("string0")
@pytest.mark.ci("double")
@pytest.mark.parametrize(
    "keys",
    [
        pa.array(["", "it's", "Zürich \0 $x"]),
        pa.array(["007", "7", "x"]),
        pa.array([0, 1, 2], pa.timestamp("ns")),
        pa.array([0, 1, 2], pa.timestamp("ns", "Europe/Oslo")),
        pa.array([0, 1, 2], pa.timestamp("ms", "Europe/Oslo")),
        pa.array([dt.date.min, dt.date(2026, 1, 1), dt.date.max]),
        pa.array([1, 2**63, 2**64 - 1], pa.uint64()),
        pa.array([Decimal("-1.5"), Decimal("0.25"), Decimal(3)]),
        pa.array([0.1, float("inf"), float("nan")]),
        pa.array([b"\xff", b"a", b"\0"]),
    ],
    ids=lambda keys: str(keys.type),
)
def test_keys_of_every_type_find_their_rows(cluster, keys):
    target = new_tag()
    for new in (pa.table({"id": keys, "n": [0, 1, 2]}), pa.table({"ID": keys[1:], "n": [3, 4]})):
        from_items(new, peer=cluster).write(target, **UPSERT, **INLINE)
    found = read(target, peer=cluster).collect(**INLINE).to_arrow()
    assert [0, 3, 4] == sorted(found["n"].to_pylist())


@pytest.mark.ci
def test_mistakes_change_nothing(tag, tmp_path):
    version, one = tag.tag().version, tag.new((1, 1, 1))
    mistakes = [
        (tag.new((7, 1, 1), (7, 2, 2)), UPSERT, r"duplicate key: \(id\) = \(7\)"),
        (tag.new((None, 1, 1)), UPSERT, "'id' is null"),
        (one.drop("amount"), UPSERT, "lack 'amount'"),
        (tag.new(("01", 1, 1)), UPSERT, "cannot hold '01'"),
        (one, {"mode": "upsert", "key": "di"}, "'di' is no column"),
        (one, {"mode": "upsert"}, "needs the columns"),
        (one, {"key": "id"}, "only for upserts"),
        (one, {**UPSERT, "partition_by": "id"}, "is partitioned by day"),
        (one, {"replace_where": "day = 2"}, "does not match.*'day': 1"),
        (tag.new((1, None, 1)), {"replace_where": "day = 2"}, "does not match"),
        (one, {"replace_where": "dya = 2"}, "no column 'dya'"),
        (one, {"replace_where": "random() < 2"}, "one fixed answer"),
        (one, {"replace_where": "day = 1", "mode": "append"}, "leave out mode"),
    ]
    for rows, options, words in mistakes:
        with pytest.raises((BadJob, BadQuery), match=words):
            rows.write(tag.target, **options, **INLINE)
    with pytest.raises(BadJob, match="needs a tag"):
        one.write(tmp_path.as_uri(), **UPSERT)
    assert version == tag.tag().version


def test_a_delete_keeps_rows_whose_condition_is_null_and_keeps_the_columns(tag):
    tag.append((3, 1, None), (4, 1, 40))
    tag.new().write(tag.target, replace_where="amount > 10")
    assert [(1, 1, 10), (3, 1, None)] == tag.rows()
    tag.new().write(tag.target, replace_where="true")
    assert [] == tag.rows()


@pytest.mark.parametrize(
    "options", [UPSERT, {"replace_where": "day = 1"}, {"replace_where": "day < 2"}], ids=str
)
def test_a_merge_conflicts_only_with_added_parts_that_might_match(tag, options):
    with before_commit(lambda: tag.append((3, 3, 30))):
        tag.new((1, 1, 11)).write(tag.target, **options)
    with before_commit(lambda: tag.append((1, 1, 12))), pytest.raises(WriteConflict):
        tag.new((1, 1, 13)).write(tag.target, **options)
    assert [(1, 1, 11), (1, 1, 12), (2, 2, 20), (3, 3, 30)] == tag.rows()


def test_no_increment_is_lost_among_upserts_that_run_at_once(tag):
    def increment(_):
        raised = tag.read().filter("id = 1").with_columns(amount="amount + 1").persist()
        try:
            raised.write(tag.target, **UPSERT)
        except WriteConflict:
            return 0
        return 1

    with ThreadPoolExecutor(3) as pool:
        committed = sum(pool.map(increment, range(4)))
    assert committed > 0
    assert [(1, 1, 10 + committed), (2, 2, 20)] == tag.rows()


@pytest.mark.filterwarnings("ignore:.*has finished no task")
@pytest.mark.parametrize("options", [UPSERT, {"replace_where": "day = 1"}], ids=str)
def test_a_merge_that_is_resumed_twice_applies_once(tag, tmp_path, options):
    mended = tmp_path / "mended"
    rows = tag.new((1, 1, 11)).map(lambda row: mended.stat() and row)
    with pytest.raises(FileNotFoundError) as failure:
        rows.write(tag.target, **options, retries=0)
    mended.touch()
    for amount in (11, 12):
        rows.write(tag.target, **options, resume=failure.value.__cause__.job)
        assert [(1, 1, amount), (2, 2, 20)] == tag.rows()
        tag.append((1, 1, 12), mode="replace_partitions")


def test_rows_of_an_earlier_version_can_be_written_back(tag):
    version = tag.tag().version
    tag.append((3, 3, 30), mode="replace")
    with pytest.warns(UserWarning, match="ddfs revert"), pytest.raises(WriteConflict):
        tag.rewrite(tag.read(version=version))
    tag.read(version=version).filter("day = 1").write(tag.target, replace_where="day = 1")
    assert [(1, 1, 10), (3, 3, 30)] == tag.rows()


@pytest.mark.parametrize("group", ["a b", dt.datetime(2026, 1, 1, 5, tzinfo=dt.UTC)], ids=str)
def test_a_large_upsert_of_a_table_into_itself_doubles_nothing(cluster, group):
    target, count = new_tag(), 100_000
    ids = pa.array(range(count)).cast(pa.decimal128(38, 10))
    table = pa.table({"id": ids, "g": [group] * count, "n": [1] * count})
    from_items(table, peer=cluster).write(target, partition_by="g")
    doubled = read(target, peer=cluster).filter("id >= 400").with_columns(n="n * 2")
    doubled.write(target, mode="upsert", key=["g", "id"])
    totals = read(target, peer=cluster).group_by().agg(rows="count(*)", total="sum(n)")
    assert [(count, 2 * count - 400)] == list(totals.collect().rows())


def test_upserts_evolve_an_empty_table_and_nested_fields_in_any_order(cluster):
    target = new_tag()
    from_items([], schema={"id": "uinteger"}, peer=cluster).write(target, **INLINE)
    first = [{"id": n, "items": [{"b": "x", "tags": []}]} for n in (1, 2)]
    second = [{"items": [{"a": 0.5, "tags": ["t"], "b": "y"}], "id": 2}]
    for rows in (first, second):
        from_items(rows, peer=cluster).write(target, evolve_schema=True, **UPSERT, **INLINE)
    expected = [{"id": 1, "items": [{"b": "x", "tags": [], "a": None}]}, *second]
    assert expected == list(read(target, peer=cluster).sort("id").collect(**INLINE))


@pytest.mark.parametrize(
    ("condition", "left"),
    [("x = null", [0, 1, 2]), ("x is null", [0, 2]), ("x = 'nan'", [0, 1]), ("x > 5", [0, 1])],
)
def test_a_delete_treats_null_and_nan_as_sql_does(cluster, condition, left):
    target, table = new_tag(), pa.table({"id": [0, 1, 2], "x": [1.0, None, float("nan")]})
    from_items(table, tasks=1, peer=cluster).write(target, **INLINE)
    from_items([], peer=cluster).write(target, replace_where=condition, **INLINE)
    assert left == sorted(row["id"] for row in read(target, peer=cluster).collect(**INLINE))


@pytest.mark.filterwarnings("ignore:.*does not exist")
def test_a_daily_load_may_begin_with_days_without_rows(cluster, tmp_path):
    target, file = new_tag(), tmp_path / "day.jsonl"
    for day, text in enumerate(["", "", '{"id": 1}', ""]):
        file.write_text(text)
        rows = read(file, peer=cluster).with_columns(day=day)
        rows.write(target, replace_where=f"day = {day}", **BY_DAY, **INLINE)
    assert [{"id": 1, "day": 2}] == list(read(target, peer=cluster).collect(**INLINE))


@pytest.mark.ci
def test_a_rewrite_keeps_a_column_that_a_concurrent_write_without_rows_has_added(table):
    wider = table.new((3, 3, 30)).with_columns(note="'x'").filter("id < 0")

    def add_column():
        wider.write(table.target, mode="append", evolve_schema=True, **BY_DAY, **INLINE)

    with before_commit(add_column), pytest.raises(WriteConflict, match="other columns"):
        table.rewrite(table.read(), "replace")
    assert "note" in table.read().columns
    table.rewrite(table.read().drop("note"), "replace")
    assert "note" not in table.read().columns


@pytest.mark.quick
def test_a_delete_from_a_missing_table_warns(cluster):
    with pytest.warns(UserWarning, match="does not exist"):
        from_items([], peer=cluster).write(new_tag(), replace_where="id = 1", **INLINE)


def test_two_runs_that_derive_the_same_new_partition_do_not_add_up(table):
    derived = table.read().filter("day = 2").with_columns(day="day + 1")
    rival = before_commit(lambda: table.rewrite(derived, "replace_partitions"))
    with rival, pytest.raises(WriteConflict, match="has replaced the same partition"):
        table.rewrite(derived, "replace_partitions")
    assert [(1, 1, 10), (2, 2, 20), (2, 3, 20)] == table.rows()


@pytest.mark.filterwarnings("ignore:.*'id'")
@pytest.mark.ci
def test_csv_keys_that_look_like_numbers_keep_their_text(cluster, tmp_path):
    target, file = new_tag(), tmp_path / "day.csv"
    for text in ("1.1,1\nA7,2", "1.10,3\n2.50,4"):
        file.write_text(f"id,n\n{text}\n")
        rows = read(file, peer=cluster).select("id", "n").filter("n > 0").distinct("id")
        rows.write(target, **UPSERT, **INLINE)
    for unsafe in (rows.map(dict), rows.filter("id > 1"), rows.persist(**INLINE)):
        with pytest.raises(BadQuery, match="'id': str"):
            unsafe.write(target, mode="append", **INLINE)
    found = dict(read(target, peer=cluster).collect(**INLINE).rows())
    assert {"1.1": 1, "A7": 2, "1.10": 3, "2.50": 4} == found


@pytest.mark.ci
def test_a_tag_with_a_read_token_can_be_rewritten(tag, cluster, monkeypatch):
    DDFS(cluster).setattr(tag.name, "ddfs:read-token", "word")
    monkeypatch.setenv("DDFS_READ_TOKEN", "word")
    with before_commit(lambda: tag.append((3, 1, 30))):
        tag.rewrite(read(tag.name, peer=cluster).filter("id = 2"))
    assert [(2, 2, 20), (3, 1, 30)] == tag.rows()


@pytest.mark.ci
def test_dropping_the_versions_of_a_deleted_tag_does_not_pretend_to_erase_it(tag, cluster):
    DDFS(cluster).delete(tag.name)
    with pytest.raises(Refused, match="rm --now"):
        DDFS(cluster).drop_versions(tag.name)


@pytest.mark.ci
def test_a_rerun_does_not_repeat_a_write_that_has_read_its_target(tag):
    job = tag.read().with_columns(amount="amount + 1").write(tag.target, mode="replace", **BY_DAY)
    with pytest.raises(JobError, match="was removed"):
        Job(tag.cluster.rerun(job.name), tag.cluster).wait()
    assert tag.rows() == [(1, 1, 11), (2, 2, 21)]
