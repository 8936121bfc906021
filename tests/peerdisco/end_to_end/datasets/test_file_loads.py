"""`read(..., not_in=table)`: every file's rows are in the table exactly once."""

import gzip
import os
import shutil
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

import pandas as pd
import pytest
from blake3 import blake3

import peerdisco
from peerdisco import DDFS, BadInput, BadJob, BadQuery, WriteConflict, from_items, read
from peerdisco.client.jobs.receipts import Receipt
from peerdisco.dataset.sources import contents
from peerdisco.dataset.sources.contents import Scanner
from peerdisco.dataset.sources.files import File
from peerdisco.dataset.writes.table import Table
from tests.peerdisco.end_to_end.conftest import Nodes

pytestmark = pytest.mark.ci


@pytest.fixture(scope="module")
def daemon(tmp_path_factory):
    nodes = Nodes(tmp_path_factory.mktemp("loads"))
    try:
        yield nodes("node", "--slots", "2")
    finally:
        nodes.stop()


@pytest.fixture
def table(daemon, tmp_path, monkeypatch):
    """The name of a new table. The working directory has the empty folder `in`."""
    monkeypatch.setenv("PEERDISCO", daemon.http)
    monkeypatch.chdir(tmp_path)
    os.mkdir("in")
    return f"tag://{tmp_path.name}"


def deliver(name, *ids):
    path = Path("in", name)
    path.parent.mkdir(exist_ok=True)
    frame = pd.DataFrame({"id": pd.Series(ids, dtype="int64")})
    if path.suffix == ".jsonl":
        frame.to_json(path, orient="records", lines=True)
    else:
        getattr(frame, f"to_{path.suffix[1:]}")(path, index=False)
    return path


def load(table, source="in", replace_changed=False, schema=None, same_contents=None, **options):
    rules = {"replace_changed": replace_changed, "same_contents": same_contents}
    rows = read(source, schema=schema, not_in=table, **rules).filter("id > 0")
    return rows.write(table, mode="append", **options)


def list_names(paths):
    return sorted(map(os.path.basename, paths))


def list_ids(table):
    return sorted(read(table).select(value="id").collect())


def get_version(table):
    return peerdisco.connect().tag(table.removeprefix("tag://")).version


def test_late_files_are_loaded_and_files_that_have_left_keep_their_rows(table):
    deliver("b.csv", 1, 2)
    load(table)
    os.remove("in/b.csv")
    late = deliver("a ü.csv", 3)
    os.utime(late, (0, 0))
    load(table)
    version = get_version(table)
    load(table)
    assert get_version(table) == version
    (row,) = read(table).sort("id desc").take(1)
    assert row["source_file"] == str(late.resolve())
    assert row["source_version"].startswith("5-0 b3-5-")
    assert row["source_version"].endswith(blake3(late.read_bytes()).hexdigest(16))
    assert list_ids(table) == [1, 2, 3]


@pytest.mark.parametrize("form", ["csv", "jsonl", "parquet"])
def test_the_spelling_of_the_source_does_not_matter(table, form):
    os.symlink("in", "link")
    folder = Path("in").resolve()
    sources = ["in", "./in/*", folder, folder.as_uri(), f"{folder.as_uri()}/*.{form}", "link"]
    for number, source in enumerate(sources, 1):
        deliver(f"{number} %41\u200b.{form}", number)
        load(table, source)
    load(table)
    assert list_ids(table) == [1, 2, 3, 4, 5, 6]


def test_an_empty_source_loads_nothing_but_a_missing_folder_is_an_error(table):
    for source in ("in", "in/*.csv", Path("in").resolve().as_uri() + "/*.csv"):
        with pytest.warns(UserWarning, match="nothing to load"):
            load(table, source)
    with pytest.raises(BadInput, match="not found"):
        load(table, "typo/*.csv")
    Path("in/empty.csv").touch()
    load(table)
    assert not DDFS().exists(table.removeprefix("tag://"))
    deliver("a.csv", 1)
    load(table)
    load(table)
    assert list_ids(table) == [1]


@pytest.mark.parametrize("form", ["csv", "jsonl", "parquet"])
def test_a_changed_file_is_refused_or_replaces_its_rows(table, form):
    deliver(f"a.{form}", 1, 2)
    deliver(f"b.{form}", 3)
    load(table)
    changed = deliver(f"a.{form}", 10, 20, 30)
    with pytest.raises(BadInput, match=rf"a\.{form} has changed since it was loaded"):
        load(table)
    deliver(f"c.{form}", 4)
    version = get_version(table)
    load(table, replace_changed=True)
    assert (list_ids(table), get_version(table)) == ([3, 4, 10, 20, 30], version + 1)

    changed.write_bytes(b'id\n"1\n{')
    with pytest.warns(UserWarning, match=rf"skipped .*a\.{form}"):
        load(table, replace_changed=True, schema={"id": int}, max_failed_inputs=0.5)
    assert list_ids(table) == [3, 4, 10, 20, 30]

    for nothing in (b"", b"\r\n", gzip.compress(b"")):
        changed.write_bytes(nothing)
        with pytest.raises(BadInput, match=rf"a\.{form}: it is empty now"):
            load(table, replace_changed=True)
    if form != "jsonl":  # Only a file with columns can say that it has no rows.
        deliver(f"a.{form}")
        assert list_names(load(table, replace_changed=True).receipt().replaced) == [f"a.{form}"]
        assert list_ids(table) == [3, 4]


def test_a_bad_file_is_skipped_whole_named_and_tried_again(table):
    deliver("good.jsonl", 1)
    bad = Path("in/bad.jsonl")
    bad.write_text('{"id": 2, "padding": "%s"}\n' % ("x" * 200) * 40_000 + "{")
    with pytest.raises(peerdisco.PeerdiscoError, match=r"bad\.jsonl"):
        load(table)
    for _ in range(2):
        with pytest.warns(UserWarning, match=r"skipped /.*/in/bad\.jsonl"):
            load(table, max_failed_inputs=0.5)
        assert list_ids(table) == [1]
    assert read(table).columns == ["id", "source_file", "source_version"]
    with pytest.raises(BadInput, match="1 of 2 files cannot be loaded"):
        load(table, max_failed_inputs=0.1)
    deliver("bad.jsonl", 2)
    load(table)
    assert list_ids(table) == [1, 2]


def test_old_rows_stay_unless_the_new_version_certainly_replaces_them(table):
    deliver("a.jsonl", 1, 2)
    load(table)
    Path("in/a.jsonl").write_text('{"error": "quota"}')
    with pytest.raises(BadQuery, match=r"leaves no row of the new version of .*a\.jsonl"):
        load(table, replace_changed=True, schema={"id": int})
    deliver("a.jsonl", 1, 2, 3)
    grown = read("in", not_in=table, replace_changed=True)
    with pytest.raises(BadQuery, match=r"rows of .* that the load would remove"):
        grown.join(read(table), on="id", how="anti").write(table, mode="append")
    assert list_ids(table) == [1, 2]


@pytest.mark.filterwarnings("ignore:skipped")
def test_a_file_without_the_declared_columns_is_bad_whatever_arrives_with_it(table):
    names = from_items({"id": range(100), "name": ["x"] * 100})
    Path("in/page.csv").write_text("<html>\n503\n")
    Path("in/value.csv").write_text("id\nnine\n")
    for ids in ([1, 2], [], [3]):
        for number in ids:
            deliver(f"part-0000{number}-20260101.csv", number)
        rows = read("in", schema={"id": int}, not_in=table).join(names, on="id")
        rows.write(table, mode="append", max_failed_inputs=0.5)
    assert list_ids(table) == [1, 2, 3]
    assert "<html>" not in read(table).columns


@pytest.mark.filterwarnings("ignore:there is nothing to load")
def test_a_program_succeeds_on_a_day_without_rows(table):
    def run(schema=None, *, in_sql=False):
        rows = read("in/*.csv", schema=schema, not_in=table)
        if in_sql:
            rows = peerdisco.query("select *, year(day) as y from t", t=rows)
        rows.with_columns(y="year(day)").write(table, mode="append")

    Path("in/a.csv").write_text("id,day\n1,2026-01-01\n")
    os.symlink("a.csv", "in/latest.csv")
    run()
    os.remove("in/latest.csv")
    for text in ("id,day\n", ""):
        Path("in/b.csv").write_text(text)
        run()
        run(in_sql=True)
    os.remove("in/a.csv")
    run()
    os.remove("in/b.csv")
    run()
    run({"id": int})
    run({"day": "%d/%m/%Y"}, in_sql=True)
    assert list_ids(table) == [1]


def test_a_failed_input_of_another_source_fails_the_load(table):
    deliver("a.csv", 1)
    Path("names.jsonl").write_text('{"id": 1}\n{')
    Path("more.jsonl").write_text('{"id": 2}')
    rows = read("in", not_in=table).join(read("*.jsonl"), on="id", how="left")
    with pytest.raises(BadQuery, match=r"names\.jsonl has failed"):
        rows.write(table, mode="append", max_failed_inputs=0.9)


def test_loads_that_overlap_or_are_repeated_double_nothing(table):
    deliver("a.csv", 1)
    first = read("in", not_in=table)
    deliver("b.csv", 2)
    stored = read("in", not_in=table).persist()
    first.write(table, mode="append")
    for rows in (stored, first, first.filter("id > 5").union(first.with_columns(id="7"))):
        with pytest.raises(WriteConflict, match=r"another write has loaded .*a\.csv"):
            rows.write(table, mode="append")
    load(table)
    assert list_ids(table) == [1, 2]

    def load_or_give_way(_):
        with suppress(WriteConflict):
            load(table)

    deliver("c.csv", 3)
    with ThreadPoolExecutor(3) as pool:
        list(pool.map(load_or_give_way, range(3)))
    assert list_ids(table) == [1, 2, 3]


def test_a_load_never_replaces_a_version_that_it_has_not_seen(table):
    deliver("export.csv", 1)
    monday = read("in", not_in=table).persist()
    deliver("export.csv", 20)
    tuesday = read("in", not_in=table)
    monday.write(table, mode="append")
    with pytest.raises(WriteConflict, match="another write has loaded"):
        tuesday.write(table, mode="append")
    assert list_ids(table) == [1]


def test_writes_that_the_next_load_could_not_recognize_are_refused(table):
    deliver("a.csv", 1)
    rows = read("in", not_in=table)
    for options in ({}, {"mode": "replace"}, {"mode": "upsert", "key": "id"}):
        with pytest.raises(BadJob, match="mode='append'"):
            rows.write(table, **options)
    with pytest.raises(BadJob, match="the same tag"):
        rows.write("tag://other", mode="append")
    with pytest.raises(BadJob, match="the same tag"):
        rows.write_sql("orders", "postgresql://127.0.0.1:1/none")
    with pytest.raises(BadJob, match="only an append straight to that table"):
        rows.write("tag://staging", mode="replace")
    rows.drop("source_version").write("report.csv")
    with pytest.raises(BadQuery, match="a limit would load only a part"):
        rows.limit(1).write(table, mode="append")
    with pytest.raises(BadJob, match="must be a fraction"):
        rows.write(table, mode="append", max_failed_inputs=10)
    for changed in (
        rows.select("id"),
        rows.map(lambda row: {"id": row["id"]}),
        rows.with_columns(source_file="parse_filename(source_file)"),
        rows.union(from_items({"id": [5]})),
    ):
        with pytest.raises(BadQuery, match="could not tell which files"):
            changed.write(table, mode="append")
    from_items({"id": [1]}).write(table)
    with pytest.raises(BadQuery, match="cannot tell which files it has"):
        read("in", not_in=table)
    with pytest.raises(BadInput, match="belongs to a table"):
        read(table, not_in="tag://other")
    with pytest.raises(BadInput, match="needs a tag"):
        read("in", not_in=Path("table").resolve().as_uri())


def test_the_record_follows_a_compaction_a_revert_and_a_deletion(table):
    deliver("a.csv", 1, -1)
    load(table, partition_by="id")
    version = get_version(table)
    deliver("b.csv", 2)
    load(table)
    with pytest.raises(BadQuery, match="would erase"):
        from_items({"id": [1, 2]}).write(table, partition_by="id")
    read(table).write(table, mode="replace")
    assert read("in", not_in=table).count() == 0
    DDFS().revert(table.removeprefix("tag://"), version)
    assert list_ids(table) == [1]
    load(table)
    from_items([]).write(table, replace_where="id = 1")
    load(table)
    assert list_ids(table) == [1, 2]


def test_a_copy_is_refused_skipped_or_loaded_as_the_user_says(table):
    deliver("a.csv", 1)
    load(table)
    shutil.copytree("in", "shared", copy_function=shutil.copy)
    with pytest.raises(BadInput, match=r"shared/a\.csv has the same contents as .*/in/a\.csv"):
        load(table, "shared")
    receipt = load(table, "shared", same_contents="copy").receipt()
    assert receipt.copies == {os.path.abspath("shared/a.csv"): os.path.abspath("in/a.csv")}
    Path("shared/a.csv").write_text("id\n7\n")
    with pytest.raises(BadInput, match=r"shared/a\.csv was left out as a copy of .*/in/a\.csv"):
        load(table, "shared", same_contents="copy", replace_changed=True)
    deliver("b.csv", 1)
    load(table, same_contents="new")
    load(table)
    assert list_ids(table) == [1, 1]


def test_equal_new_files_are_compared_only_if_they_have_rows(table):
    for name, ids in {"a": [], "b": [], "c": [-1], "d": [-1], "e": [1]}.items():
        deliver(f"{name}.csv", *ids)
    assert list_names(load(table).receipt().loaded) == ["e.csv"]
    deliver("f.csv", 2)
    deliver("g.csv", 2)
    with pytest.raises(BadInput, match=r"g\.csv has the same contents as .*f\.csv, which is new"):
        load(table)
    load(table, same_contents="copy")
    assert list_ids(table) == [1, 2]


def test_a_touched_or_compressed_file_is_unchanged_and_is_read_only_once(table, monkeypatch):
    touched, compressed, _ = deliver("a.csv", 1), deliver("b.csv", 2), deliver("c.csv", 3)
    load(table)
    os.utime(touched, (0, 0))
    Path("in/b.csv.gz").write_bytes(gzip.compress(compressed.read_bytes()))
    compressed.unlink()
    version = get_version(table)
    assert load(table).receipt() == Receipt()
    with monkeypatch.context() as patch:
        patch.setattr(Scanner, "_scan", lambda *_, **__: pytest.fail("a file was read again"))
        load(table)
    assert get_version(table) == version
    Path("in/b.csv.gz").write_bytes(gzip.compress(b"id\n20\n"))
    load(table, replace_changed=True)
    assert list_ids(table) == [1, 3, 20]


@pytest.mark.filterwarnings("ignore:skipped")
def test_a_rotated_log_takes_the_place_of_its_earlier_rows(table):
    log = deliver("log.jsonl", 1)
    load(table)
    deliver("log.jsonl", 1, 2).rename("in/log.1.jsonl")
    with pytest.raises(BadInput, match=r"log\.1\.jsonl begins with the whole contents of"):
        load(table)
    deliver("log.jsonl", 3)
    receipt = load(table, same_contents="copy").receipt()
    assert list_names(receipt.loaded) == ["log.1.jsonl", "log.jsonl"]
    assert (list_names(receipt.replaced), list_ids(table)) == (["log.jsonl"], [1, 2, 3])

    # Whichever of the two files is bad, no row is doubled or lost.
    options = {"replace_changed": True, "schema": {"id": int}, "max_failed_inputs": 0.9}
    rotated = Path("in/log.2.jsonl")
    rotated.write_bytes(log.read_bytes() + b"{")
    deliver("log.jsonl", 4)
    assert list_names(load(table, **options).receipt().skipped) == ["log.2.jsonl", "log.jsonl"]
    assert list_ids(table) == [1, 2, 3]
    rotated.write_bytes(rotated.read_bytes()[:-1])
    log.write_text("{")
    load(table, **options)
    assert list_ids(table) == [1, 2, 3]


def test_an_outdated_copy_never_brings_corrected_rows_back(table):
    original = deliver("a.csv", 1, 2)
    load(table)
    shutil.copy(original, "in/backup.csv")
    load(table, same_contents="copy")
    Path("in/a.csv.gz").write_bytes(gzip.compress(original.read_bytes()))
    deliver("a.csv", 1, 3)
    with pytest.raises(BadInput, match=r"a\.csv\.gz has the earlier contents of"):
        load(table, "in/a.*", replace_changed=True)
    os.remove("in/a.csv.gz")
    with pytest.raises(BadInput, match=r"backup\.csv was left out as a copy"):
        load(table, replace_changed=True, same_contents="copy")
    deliver("other/b.csv", 1, 2, 4)
    with pytest.raises(BadInput, match="still exists outside the source"):
        load(table, "in/other", same_contents="copy")
    assert list_ids(table) == [1, 2]


def test_a_log_that_was_touched_can_still_be_rotated(table):
    log = deliver("log.jsonl", 1)
    load(table)
    os.utime(log, (0, 0))
    for number in range(2, 5):
        load(table, same_contents="copy")  # The cache learns of the touched file, and of copies.
        with suppress(FileNotFoundError):
            os.rename("in/log.1.jsonl", "in/log.2.jsonl")
        log.rename("in/log.1.jsonl")
        deliver("log.jsonl", number)
        load(table, same_contents="copy")
    assert list_ids(table) == [1, 2, 3, 4]


def test_the_names_of_a_moved_source_can_be_updated(table):
    deliver("a.csv", 1)
    load(table)
    shutil.copytree("in", "shared", copy_function=shutil.copy)
    moved = read(table).with_columns(source_file="replace(source_file, '/in/', '/shared/')")
    moved.write(table, mode="replace")
    assert load(table, "shared").receipt() == Receipt()
    Path("shared/a.csv").write_text("id\n7\n")
    load(table, "shared", replace_changed=True)
    assert list_ids(table) == [7]


def test_an_error_without_a_message_still_makes_a_file_bad(table, monkeypatch):
    def time_out(*_):
        raise TimeoutError

    deliver("a.csv", 1)
    monkeypatch.setattr(contents, "_open", time_out)
    with pytest.raises(BadInput, match=r"a\.csv: TimeoutError"):
        load(table, same_contents="new")


def test_a_file_that_changes_before_its_rows_are_stored_is_bad(table):
    growing, _ = deliver("a.csv", 1), deliver("b.csv", 2)
    rows = read("in", not_in=table)
    with growing.open("a") as file:
        file.write("3")
    with pytest.raises(BadInput, match=r"a\.csv: it has changed since read was called"):
        rows.write(table, mode="append")
    with pytest.warns(UserWarning, match=r"skipped .*a\.csv"):
        rows.write(table, mode="append", max_failed_inputs=0.5)
    assert list_ids(table) == [2]


def test_a_copy_that_another_load_has_added_meanwhile_is_a_conflict(table):
    deliver("a.csv", 1)
    shutil.copytree("in", "shared")
    rows = read("shared", not_in=table)
    load(table)
    with pytest.raises(WriteConflict, match=r"another write has loaded .*in/a\.csv"):
        rows.write(table, mode="append")


def test_each_sheet_is_loaded_once_however_it_is_named(table):
    with pd.ExcelWriter("in/march.xlsx") as book:
        for number, sheet in enumerate(("North", "South"), 1):
            pd.DataFrame({"id": [number]}).to_excel(book, sheet_name=sheet, index=False)
    for sheet in ("North", "South", "North"):
        read("in", sheet=sheet, not_in=table).write(table, mode="append")
    with pytest.raises(BadInput, match=r"march\.xlsx#1 has the same contents as .*#South"):
        read("in", sheet=1, not_in=table)
    assert list_ids(table) == [1, 2]


def test_the_returned_job_reports_what_was_skipped(table):
    Path("in/a.csv").write_text("id\n1\ntwo\n")
    Path("in/cut.csv.gz").write_bytes(gzip.compress(b"id\n" + b"7\n" * 10**6)[:-300])
    with pytest.warns(UserWarning, match="cut.csv.gz is damaged|results lack"):
        job = load(table, schema={"id": int}, max_bad_records=1, max_failed_inputs=0.5)
    assert list_names(job.receipt().skipped) == ["cut.csv.gz"]
    rows = read("in/a.csv", schema={"id": int})
    upsert = rows.write(f"{table}-2", mode="upsert", key="id", max_bad_records=1)
    assert [[record.line for record in one.bad_records()] for one in (job, upsert)] == [[3], [3]]


def test_a_job_reads_large_stored_files_for_their_digests(table, monkeypatch):
    inbox = table.removeprefix("tag://") + ":inbox"
    DDFS().push(inbox, [deliver("a.csv", 1)])
    DDFS().chunk(inbox, [deliver("b.csv", *range(2, 3000))], chunk_size=2000)
    load(table)
    monkeypatch.setattr(contents, "CLIENT_BYTES_MAX", 0)
    monkeypatch.setattr(contents, "_open", lambda *_: pytest.fail("the client has read a file"))
    assert len(load(table, f"tag://{inbox}", same_contents="copy").receipt().copies) == 2


def test_rows_without_digests_are_matched_as_in_release_0_11(table):
    deliver("a.csv", 1)
    load(table)
    rows = read(table).with_columns(source_version="split_part(source_version, ' b3-', 1)")
    rows.write(table, mode="replace")
    deliver("b.csv", 2)
    load(table)
    assert list_ids(table) == [1, 2]
    os.mkdir("in/done")
    shutil.copy("in/a.csv", "in/done")
    with pytest.raises(BadInput, match=r"done/a\.csv has the same contents as"):
        load(table)
    with pytest.raises(BadInput, match=r"done/a\.csv seems to be .*/in/a\.csv"):
        load(table, "in/done")


def test_codes_that_look_like_numbers_on_one_day_stay_strings(table):
    Path("in/a.csv").write_text("id,code\n1,A\n")
    load(table)
    Path("in/b.csv").write_text("id,code\n2,1.10\n")
    deliver("c.csv", 3)
    load(table)
    assert list(read(table).sort("id").select(value="code").collect()) == ["A", "1.10", None]


def test_a_change_of_directory_never_loads_another_file(table, monkeypatch):
    Path("in/a.csv").write_text("id,code\n1,A\n")
    load(table)
    Path("in/b.csv").write_text("id,code\n2,1.10\n")
    rows = read("in", not_in=table)
    os.makedirs("other/in")
    monkeypatch.chdir("other")
    Path("in/b.csv").write_text("id,code\n99,7\n")
    rows.write(table, mode="append")
    assert list(read(table).sort("id").select(value="code").collect()) == ["A", "1.10"]


def test_a_parquet_file_is_skipped_whole_if_one_of_its_parts_fails(table):
    pd.DataFrame({"id": range(2, 200_000)}).to_parquet("in/a.parquet", row_group_size=50_000)
    deliver("b.parquet", 1)
    rows = read(Path("in").resolve().as_uri(), not_in=table)
    rows = rows.with_columns(y=peerdisco.call(lambda n: 1 // (n - 199_999), "id", type=int))
    with pytest.warns(UserWarning, match=r"skipped .*a\.parquet"):
        rows.write(table, mode="append", max_failed_inputs=0.5, split_size=300_000)
    assert list_ids(table) == [1]


def test_the_files_of_tags_are_loaded_once(table):
    ddfs = DDFS()
    inbox = table.removeprefix("tag://") + ":inbox"
    ddfs.push(inbox, [deliver("a.csv", 1)])
    load(table, f"tag://{inbox}")
    ddfs.push(inbox, ["in/a.csv"])
    ddfs.chunk(inbox, [deliver("b.csv", *range(2, 3000))], chunk_size=2000)
    load(table, inbox)
    assert list_ids(table) == list(range(1, 3000))
    ddfs.push(inbox, [deliver("b.csv", 2)])
    with pytest.raises(BadInput, match=rf"tag://{inbox}/b\.csv has changed"):
        load(table, inbox)
    load(table, inbox, replace_changed=True)
    load(table, inbox)
    assert list_ids(table) == [1, 2]


def test_no_loaded_file_is_opened_except_one_for_the_columns(table, monkeypatch):
    for number in range(1, 21):
        deliver(f"{number}.csv", number)
    load(table)
    opened = set()
    open_file = File.open
    monkeypatch.setattr(
        File, "open", lambda file, *rest: opened.add(file.name) or open_file(file, *rest)
    )
    deliver("new.csv", 21)
    load(table)
    assert {name for name in opened if name.endswith(".csv")} == {"in/new.csv"}
    opened.clear()
    assert read("in", not_in=table).columns == ["id", "source_file", "source_version"]
    load(table)
    assert len({name for name in opened if name.endswith(".csv")}) == 1


def test_the_clusters_default_never_lets_a_merge_skip_a_part(nodes, monkeypatch):
    node = nodes("lenient", "--set", "coordination.job.max_failed_inputs=0.9")
    monkeypatch.setenv("PEERDISCO", node.http)
    for first in range(0, 8, 2):
        from_items({"id": [first, first + 1]}).write("tag://kept", mode="append")
    source = Table.source

    def lose_a_part(table, paths, schema):
        found = source(table, paths, schema)
        return replace(found, inputs=[*found.inputs[1:], ["raw://lost"]])

    monkeypatch.setattr(Table, "source", lose_a_part)
    with pytest.raises(peerdisco.PeerdiscoError, match="lost"):
        from_items({"id": [0, 2, 4, 6]}).write("tag://kept", mode="upsert", key="id")
    assert list_ids("tag://kept") == list(range(8))
