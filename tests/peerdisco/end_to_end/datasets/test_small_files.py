"""Many small files on real daemons: grouped into tasks, cached, skipped and resumed."""

from unittest.mock import patch

import pytest

pytest.importorskip("duckdb")

import pyarrow as pa
from pyarrow import parquet

from peerdisco import DDFS, BadQuery, JobError, from_items, read
from peerdisco.dataset.sources.files import File
from peerdisco.node.coordination.state.input_list import PIECE_INPUTS
from peerdisco_common.rest.file_names import file_name
from tests.peerdisco.end_to_end.conftest import forked_daemons


def write_days(folder, days):
    for day in days:
        parquet.write_table(pa.table({"day": [day], "k": [day % 3]}), folder / f"{day:04}.parquet")
    return [path.as_uri() for path in sorted(folder.glob("*.parquet"))]


def total_of(days):
    return days.group_by().agg(value="sum(day)")


def first_stage(rows):
    return rows.jobs[0].status().stages[0]


def test_a_new_day_recomputes_one_group_of_files(cluster, tmp_path):
    count = PIECE_INPUTS + 10  # The coordinator lists this many inputs in several steps.
    for days in (range(count), [count]):
        rows = total_of(read(write_days(tmp_path, days), peer=cluster)).collect(cache=True)
        assert list(rows) == [sum(range(days[-1] + 1))]
    stage = first_stage(rows)
    assert stage.reused + 1 == stage.done < count / 5
    assert stage.records_in == count + 1


def test_the_parts_of_a_tag_are_grouped_in_a_later_stage(cluster):
    days = pa.table({"day": range(100), "k": [day % 3 for day in range(100)]})
    from_items(days, peer=cluster).write("tag://small:days", partition_by="day")
    joined = read("tag://small:days", peer=cluster).join(from_items([{"k": 1}, {"k": 2}]), "k")
    totals = joined.group_by("k").agg(n="count(*)", last="max(day)").sort("k")
    rows = totals.collect(timeout=600)  # A timeout rules out one statement, but no hand-over.
    assert list(rows.rows()) == [(1, 33, 97), (2, 33, 98)]
    stages = rows.jobs[0].status().stages
    assert sum(stage.done for stage in stages) < 50
    assert any("runs the rest" in text for stage in stages for text in stage.decided)


def test_reading_a_written_tag_opens_one_footer(cluster):
    days = from_items(pa.table({"day": range(20), "n": range(20)}), peer=cluster)
    days.filter("day < 10").write("tag://small:footers", partition_by="day")
    days.filter("day >= 10").write("tag://small:footers", partition_by="day", mode="append")
    with patch.object(File, "open", autospec=True, side_effect=File.open) as opened:
        table = read("tag://small:footers", peer=cluster)
    assert opened.call_count == 1
    assert list(table.filter("day = 7").collect()) == [{"day": 7, "n": 7}]


@pytest.mark.ci
def test_a_changed_part_that_is_pushed_under_its_old_name_shows_its_column(cluster, tmp_path):
    ddfs = DDFS(cluster)
    from_items(pa.table({"n": range(6)}), tasks=6, peer=cluster).write("tag://small:written")
    written = list(ddfs.blobs("small:written"))
    paths = [tmp_path / file_name(entry).name for entry in written]
    for path in paths:
        parquet.write_table(pa.table({"n": [0]}), path)
    parquet.write_table(pa.table({"n": [0], "note": ["checked"]}), paths[0])
    ddfs.push("small:mixed", paths[:1])
    ddfs.tag("small:mixed", written[1:])
    ddfs.push("small:pushed", paths)
    for tag in ("small:mixed", "small:pushed"):
        assert list(read(f"tag://{tag}", peer=cluster).columns) == ["n", "note"]


@pytest.mark.ci
def test_an_upsert_does_not_drop_the_column_of_a_pushed_part(cluster, tmp_path):
    ddfs = DDFS(cluster)
    rows = from_items(pa.table({"n": range(2)}), tasks=2, peer=cluster)
    rows.write("tag://small:source", mode="append", single_task=False)
    changed, *others = ddfs.blobs("small:source")
    path = tmp_path / file_name(changed).name
    parquet.write_table(pa.table({"n": [0, 7], "note": ["old", "kept"]}), path)
    ddfs.push("small:edited", [path])
    ddfs.tag("small:edited", others)
    with pytest.raises(BadQuery, match="'note'"):
        rows.write("tag://small:edited", mode="upsert", key="n")
    assert read("tag://small:edited", peer=cluster).filter("n = 7").take(1)[0]["note"] == "kept"


@pytest.mark.ci
def test_a_damaged_file_is_named_skipped_alone_and_can_be_repaired(cluster, tmp_path):
    total = total_of(read(write_days(tmp_path, range(60)), peer=cluster))
    (tmp_path / "0059.parquet").write_bytes(b"damaged")
    with pytest.raises(JobError, match=r"0059\.parquet") as failure:
        total.collect(retries=0, max_cores=1)
    assert list(total.collect(retries=0, max_failed_inputs=0.02)) == [sum(range(59))]
    write_days(tmp_path, [59])
    rows = total.collect(resume=failure.value.job)
    assert list(rows) == [sum(range(60))]
    assert first_stage(rows).reused


@pytest.mark.slow
def test_a_default_for_failed_inputs_skips_single_files(tmp_path):
    with forked_daemons(tmp_path, 1, ("--set", "coordination.job.max_failed_inputs=0.3")) as (
        node,
    ):
        urls = write_days(tmp_path, range(40))
        three, four, forty = (read(urls[:count], peer=node.http) for count in (3, 4, 40))
        (tmp_path / "0001.parquet").write_bytes(b"damaged")
        assert list(total_of(four).collect(retries=0)) == [5]
        assert list(total_of(forty).collect(retries=0)) == [sum(range(40)) - 1]
        # The placeholder input of a hand-over neither counts as a file, nor is it ever skipped.
        with pytest.raises(JobError, match="1 of 3 inputs"):
            three.group_by("k").agg(n="count(*)").sort("n").collect(retries=0)
        with pytest.raises(BadQuery, match="late"):
            forty.group_by("k").agg(n="count(*)").sort("error('late' || n)::int").collect(retries=0)
