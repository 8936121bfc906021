"""A text file that tasks read in byte ranges gives the same result as the whole file."""

import csv
import gzip
import io
import json
import os
import random
import re
from functools import partial

import pytest

pytest.importorskip("duckdb")


from peerdisco import BadQuery, Job, JobError, connect, csv_reader, from_items, read
from peerdisco.client.cluster import Cluster
from peerdisco.client.jobs import text_splitting
from peerdisco.functions import json_reader
from peerdisco.node.coordination import outputs
from peerdisco.node.coordination.state.giving_up import NodeFaults
from tests.peerdisco.end_to_end.conftest import wait_until

pytestmark = pytest.mark.ci

SPLIT = {"split_size": "40K"}
RERUN = "runs again with one task for each file"
ROWS = 4000


@pytest.fixture
def cluster(nodes):
    cluster = connect(nodes[0].address)
    yield cluster
    cluster.session.close()


@pytest.fixture
def store(tmp_path):
    def store(name, data):
        (tmp_path / name).write_bytes(data.encode() if isinstance(data, str) else data)
        return (tmp_path / name).as_uri()

    return store


def make_rows(notes=("plain", "two\nlines", 'a "quote", é', "x" * 80)):
    choose = random.Random(1)
    return [{"n": n, "k": n % 7, "note": choose.choice(notes)} for n in range(ROWS)]


def as_csv(rows, **dialect):
    text = io.StringIO()
    csv.writer(text, **dialect).writerows([rows[0], *(row.values() for row in rows)])
    return text.getvalue()


def as_json(rows):
    return "".join(json.dumps(row, ensure_ascii=False) + "\n" for row in rows)


def count_readers(rows):
    return rows.jobs[-1].status().stages[0].done


def compare(dataset):
    """Check that a query is split and returns the unsplit table, and return its rows."""
    split, whole = dataset.collect(**SPLIT), dataset.collect(split_size=0)
    assert count_readers(split) > count_readers(whole)
    assert split.to_arrow().schema == whole.to_arrow().schema
    assert split.to_arrow().equals(whole.to_arrow())
    return list(split)


@pytest.mark.parametrize(
    ("name", "encode", "options"),
    [
        ("a.csv", as_csv, {}),
        ("a.csv", lambda rows: "\ufeff" + as_csv(rows, lineterminator="\n").rstrip(), {}),
        (
            "a.csv",
            lambda rows: as_csv(rows, delimiter=";").encode("cp1252"),
            {"encoding": "cp1252"},
        ),
        ("a.csv", lambda rows: 'a "title\n\n' + as_csv(rows, quoting=csv.QUOTE_ALL), {"skip": 2}),
        ("a.csv", lambda rows: as_csv(rows).partition("\n")[2], {"header": ["n", "k", "note"]}),
        ("a.jsonl", as_json, {}),
        ("a.jsonl", as_json, {"schema": {"n": int, "k": int, "note": str}}),
        ("a.json", lambda rows: as_json(rows).encode("latin-1"), {"encoding": "latin-1"}),
    ],
)
def test_ranges_give_the_rows_in_their_order(cluster, store, name, encode, options):
    rows = make_rows()
    url = store(name, encode(rows))
    found = compare(read(url, peer=cluster, filename=True, **options))
    assert found == [row | {"filename": url} for row in rows]


def test_a_late_value_widens_a_csv_column(cluster, store):
    rows = [{"n": n, "k": 2.5 if n == 29_000 else 1} for n in range(30_000)]
    assert compare(read(store("a.csv", as_csv(rows)), peer=cluster)) == rows


def test_json_columns_and_fields_keep_the_order_of_their_first_appearance(cluster, store):
    early = [{"z": n, "s": {"y": 1}, "pad": "x" * 30} for n in range(2000)]
    late = [{"b": [1], "s": {"a": 1.5, "y": None}, "a": None, "pad": "", "z": 0.5}] * 2000
    store("b.jsonl", as_json([{"c": 1}]))
    url = store("a.jsonl", as_json(early + late)).replace("a.jsonl", "*.jsonl")
    assert list(compare(read(url, peer=cluster))[0]) == ["z", "s", "pad", "b", "a", "c"]


def test_a_line_of_an_array_does_not_make_a_range_a_document(cluster, store):
    assert len(compare(read(store("a.json", '{"a": 1}\n' + "[1]\n" * 30_000), peer=cluster))) > 1


def test_a_cut_inside_quotes_invents_no_row(cluster, store, capsys):
    # No quote is near the cuts, and the lines of the long field look like rows.
    rows = make_rows()
    rows[-2]["note"] = "".join(f"{n}.5,99,invented\n" for n in range(100_000))
    groups = read(store("a.csv", as_csv(rows)), peer=cluster).group_by("k").agg(n="sum(n)")
    found = groups.collect(split_size="300K")
    assert RERUN in capsys.readouterr().err
    assert {row["k"]: row["n"] for row in found} == {k: sum(range(k, ROWS, 7)) for k in range(7)}
    assert found.to_arrow().schema == groups.collect(split_size=0).to_arrow().schema


@pytest.mark.parametrize(("name", "encode"), [("a.csv", as_csv), ("a.jsonl", as_json)])
def test_an_error_names_the_line_of_the_whole_file(cluster, store, capsys, name, encode):
    text = encode(make_rows()) + '"oops\n'
    with pytest.raises(JobError, match=rf"{name}, line {text.count(chr(10))}: "):
        read(store(name, text), peer=cluster).collect(**SPLIT)
    assert re.search(rf"{RERUN}.*bytes \d+ to {len(text.encode())} of ", capsys.readouterr().err)


def test_a_value_that_does_not_fit_the_schema_has_the_line_of_the_whole_file(cluster, store):
    url = store("a.jsonl", as_json([*make_rows(), {"n": "many"}]))
    with pytest.raises(BadQuery, match=rf"(?<!of ){re.escape(url)}, line {ROWS + 1}: "):
        read(url, peer=cluster, schema={"n": int}).collect(**SPLIT)


def test_a_second_job_leaves_no_parts_of_the_first_in_a_folder(cluster, store, tmp_path, capsys):
    rows = make_rows()
    rows[-2]["note"] = "".join(f"{n}.5,99,invented\n" for n in range(100_000))
    source = read(store("a.csv", as_csv(rows)), peer=cluster, schema={"n": int, "k": int})
    target = f"{(tmp_path / 'table').as_uri()}/"
    source.write(target, mode="append", **SPLIT)
    assert RERUN in capsys.readouterr().err
    assert read(target, peer=cluster).count() == ROWS
    wait_until(lambda: not list(tmp_path.glob("table/_temporary/*/*")), "the removal of the parts")


def test_a_rerun_reads_a_file_that_has_grown(cluster, store):
    url = store("a.jsonl", as_json(make_rows()))
    job = read(url, peer=cluster).agg(n="count(*)").write("tag://counts", **SPLIT)
    assert job.status().stages[0].done > 1
    store("a.jsonl", as_json([*make_rows(), {"n": 0}]))
    Job(cluster.rerun(job.name), peer=cluster).wait()
    assert read("tag://counts", peer=cluster).take(1) == [{"n": ROWS + 1}]


def test_an_error_of_the_sql_does_not_repeat_a_file_without_quotes(cluster, store, capsys):
    url = store("a.jsonl", as_json(make_rows()))
    with pytest.raises(BadQuery, match="Conversion"):
        read(url, peer=cluster, schema={"n": int}).select(tiny="n::tinyint").collect(**SPLIT)
    assert RERUN not in capsys.readouterr().err


def test_the_types_of_many_wide_ranges_do_not_fail_a_query(cluster, store, monkeypatch, capsys):
    monkeypatch.setattr(outputs, "STORED_BYTES_MAX", 20_000)
    find_error = NodeFaults.find_error  # Give up without waiting for the nodes to recover.
    monkeypatch.setattr(NodeFaults, "find_error", lambda *given: find_error(*given[:-1], 0))
    wide = {random.Random(n).randbytes(16).hex(): 1 for n in range(200)}
    rows = read(store("a.jsonl", as_json([wide] * 40)), peer=cluster)
    assert list(rows.collect(retries=0, **SPLIT)) == [wide] * 40
    assert RERUN in capsys.readouterr().err


def test_a_killed_job_is_not_submitted_again(cluster, store, monkeypatch):
    submit = Job._submit_job
    names = []

    def submit_and_kill(job, arguments):
        names.append(submit(job, arguments).name)
        job.kill()

    rows = read(store("a.csv", as_csv(make_rows())), peer=cluster)
    monkeypatch.setattr(Job, "_submit_job", submit_and_kill)
    with pytest.raises(JobError, match="killed"):
        rows.collect(split_size="1K")
    assert len(names) == 1


@pytest.mark.parametrize(("name", "encode"), [("a.csv", as_csv), ("a.jsonl", as_json)])
def test_a_parallel_function_receives_the_rows_of_ranges(cluster, store, name, encode):
    rows = read(store(name, encode(make_rows())), peer=cluster)
    assert compare(rows.map(dict, parallel=True, task_rows=2000)) == make_rows()


@pytest.mark.parametrize(
    "change",
    [
        lambda rows: rows.group_by("k").count().sort("k desc").limit(3).map(dict),
        lambda rows: rows.agg(n="sum(n)").map(dict),
        lambda rows: rows.group_by("k").map_groups(lambda group: group[:2]).sort("n"),
    ],
)
def test_a_function_whose_rows_stay_together_allows_ranges(cluster, store, change):
    assert compare(change(read(store("a.csv", as_csv(make_rows())), peer=cluster)))


def test_no_function_receives_an_invented_row(cluster, store, tmp_path, capsys):
    rows = make_rows()
    rows[-2]["note"] = "".join(f"{n},99,invented\n" for n in range(100_000))
    log = str(tmp_path / "calls")

    def record(row):
        with open(log, "a") as file:
            print(row["k"], file=file)
        return row

    wanted = read(store("a.csv", as_csv(rows)), peer=cluster).filter("n < 9").select("k")
    wanted.map(record, parallel=True, task_rows=9).collect(split_size="300K")
    assert RERUN in capsys.readouterr().err
    assert (tmp_path / "calls").read_text().split() == list("012345601")


def test_a_function_before_the_scan_keeps_a_file_whole(cluster, store):
    rows = read(store("a.csv", as_csv(make_rows())), peer=cluster)
    keys = from_items([{"k": 1}], peer=cluster).map(dict)
    assert "because a Python function runs before" in rows.join(keys, on="k").explain(**SPLIT)


def test_the_plan_says_why_some_files_stay_whole(cluster, store, tmp_path):
    text = as_json(make_rows())
    urls = [store("a.jsonl", text), store("b.jsonl", gzip.compress(text.encode(), 0))]
    rows = read(urls, peer=cluster)
    assert "6 byte ranges; one task for each other file, because the" in rows.explain(**SPLIT)
    (tmp_path / "b.jsonl").unlink()
    assert "cannot examine a file (FileNotFoundError)" in rows.explain(**SPLIT)


def test_an_error_after_the_scan_does_not_repeat_it(cluster, store, capsys):
    sums = read(store("a.csv", as_csv(make_rows())), peer=cluster).group_by("k").count()
    with pytest.raises(BadQuery, match="Conversion"):
        sums.select(tiny="count::tinyint").collect(**SPLIT)
    assert RERUN not in capsys.readouterr().err


@pytest.mark.parametrize("change", ["append", "overwrite"])
def test_all_ranges_read_one_version(cluster, store, tmp_path, monkeypatch, capsys, change):
    url = store("a.jsonl", '{"n": 1}\n' * 30_000)
    choose = text_splitting.TextSplitter.choose

    def choose_and_change(*arguments):
        splits = choose(*arguments)
        with (tmp_path / "a.jsonl").open("r+b") as file:
            file.seek(*((0, os.SEEK_END) if change == "append" else (9 * 1000,)))
            file.write(b'{"n": 2}\n')
        os.utime(tmp_path / "a.jsonl", (0, 0))
        return splits

    monkeypatch.setattr(text_splitting.TextSplitter, "choose", choose_and_change)
    [row] = read(url, peer=cluster).agg(n="sum(n)").collect(retries=0, **SPLIT)
    assert row["n"] == (30_002 if change == "append" else 30_001)
    assert "has changed since the job was submitted" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("change", "options", "reason"),
    [
        (lambda rows: rows.sample(0.5, seed=1), {}, "a sample"),
        (lambda rows: rows.limit(5), {}, "a limit"),
        (lambda rows: rows.map_batches(lambda batch: batch), {}, "a Python function without"),
        (lambda rows: rows.group_by("k").count().map(dict), {}, "a Python function without"),
        (
            lambda rows: rows.map(dict, parallel=True, task_rows=ROWS).map(dict),
            {},
            "a Python function without",
        ),
        (lambda rows: rows, {"max_bad_records": 1}, "max_bad_records"),
        (lambda rows: rows, {"max_failed_inputs": 0.5}, "max_failed_inputs"),
    ],
)
def test_the_plan_says_why_a_file_stays_whole(cluster, store, change, options, reason):
    rows = read(store("a.csv", as_csv(make_rows())), peer=cluster)
    assert "; split into 4 byte ranges" in rows.explain(**SPLIT)
    assert f"one task for each file, because {reason}" in change(rows).explain(**SPLIT, **options)
    assert count_readers(change(rows).collect(**SPLIT, **options)) == 1


@pytest.mark.parametrize(
    ("name", "encode"),
    [
        ("a.csv", lambda rows: gzip.compress(as_csv(rows).encode(), 0)),
        ("a.csv", lambda rows: as_csv(rows).encode("utf-16")),
        ("a.json", lambda rows: json.dumps(rows, indent=0)),
    ],
)
def test_compressed_files_wide_encodings_and_documents_stay_whole(cluster, store, name, encode):
    rows = read(store(name, encode(make_rows())), peer=cluster)
    assert "allows no byte ranges" in rows.explain(**SPLIT)
    found = rows.collect(**SPLIT)
    assert (count_readers(found), list(found)) == (1, make_rows())


def test_default_ranges_depend_only_on_the_size(cluster, store, monkeypatch):
    monkeypatch.setattr(text_splitting, "RANGE_BYTES", 50_000)
    rows = read(store("a.csv", as_csv(make_rows())), peer=cluster)
    for slots in (1, 48):
        monkeypatch.setattr(Cluster, "slots", lambda _, slots=slots: slots)
        assert count_readers(rows.collect()) == 3
    assert count_readers(rows.collect(cache=True)) == 3


def test_an_input_with_many_large_files_stays_whole(cluster, store, monkeypatch):
    monkeypatch.setattr(text_splitting, "LARGE_FILES_MAX", 1)
    urls = [store(name, as_json(make_rows())) for name in ("a.jsonl", "b.jsonl")]
    assert count_readers(read(urls, peer=cluster).collect(**SPLIT)) == 2
    assert "because more than 1 files are large" in read(urls, peer=cluster).explain(**SPLIT)


@pytest.mark.parametrize(("first", "readers"), [(SPLIT, 4), ({"split_size": 0}, 1)])
def test_a_resumed_query_keeps_its_tasks(cluster, store, monkeypatch, first, readers):
    monkeypatch.setattr(text_splitting, "RANGE_BYTES", 10_000)
    sums = read(store("a.csv", as_csv(make_rows())), peer=cluster).group_by("k").count()
    sums.collect()  # The tasks of a file that has changed just now are not kept.
    failing = sums.select(tiny="count::tinyint")
    names = []
    for options in (first, {}):
        with pytest.raises(BadQuery, match="Conversion") as raised:
            failing.collect(resume=names[-1] if names else None, **options)
        names.append(raised.value.__cause__.job)
    scan = cluster.job(names[-1]).stages[0]
    assert (scan.done, scan.reused) == (readers, readers)


@pytest.mark.filterwarnings("ignore:split_size has no effect")
@pytest.mark.parametrize(
    ("reader", "encode", "is_split"),
    [
        (None, as_json, True),
        (json_reader, as_json, True),
        (partial(csv_reader, quoting=False), partial(as_csv, delimiter="\t"), True),
        (csv_reader, as_csv, False),
    ],
)
def test_a_classic_job_splits_on_request(cluster, store, monkeypatch, reader, encode, is_split):
    monkeypatch.setattr(text_splitting, "RANGE_BYTES", 10_000)
    url = store("a.txt", encode(make_rows(["é" * 20])))
    arguments = {"input": [url], "map": lambda entry, _: [(0, entry)], "map_reader": reader}
    whole, split = (Job(peer=cluster).run(**arguments, **options) for options in ({}, SPLIT))
    assert list(split.result()) == list(whole.result())
    assert whole.status().stages[0].done == 1
    assert (split.status().stages[0].done > 1) is is_split
