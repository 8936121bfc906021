"""Datasets read local files in place on an embedded node, and `file://` folders on any node."""

import os
from contextlib import suppress
from pathlib import Path
from types import SimpleNamespace

import pytest

pytest.importorskip("duckdb")

import pyarrow as pa
from pyarrow import parquet

import peerdisco
from peerdisco import Job, read
from peerdisco.client import Cluster
from peerdisco.client.errors import BadInput, BadJob, JobError
from peerdisco.client.local_files import in_place
from peerdisco.spec import input_versions
from peerdisco.worker.inputs.versioned_file import reading_named_version

pytestmark = pytest.mark.ci
put_blob = Cluster.put_blob


@pytest.fixture
def embedded(addresses, monkeypatch, tmp_path):
    """Nodes that count as embedded, and to which nothing may be uploaded."""
    cluster = peerdisco.connect(addresses[0])
    monkeypatch.setattr(cluster.session, "is_embedded", True)
    monkeypatch.setattr(Cluster, "put_blob", lambda *_, **__: pytest.fail("a file was sent"))
    monkeypatch.chdir(tmp_path)
    return cluster


def write(path, *numbers):
    Path(path).parent.mkdir(parents=True, exist_ok=True)
    parquet.write_table(pa.table({"n": numbers}), path)


def test_files_keep_their_names_and_results_outlive_the_files(embedded):
    name = "sales/city=a%20b/x #?é.parquet"
    write(name, 1)
    rows = read("sales", filename=True, peer=embedded).collect()
    os.remove(name)
    assert list(rows) == [{"n": 1, "city": "a b", "filename": name}]


def test_a_query_writes_over_its_own_input(embedded, tmp_path):
    write("a.parquet", 1, 2)
    table = (tmp_path / "table").as_uri()
    for source, target in [("a.parquet", "a.parquet"), ("a.parquet", table), ("table", table)]:
        read(source, peer=embedded).select(n="n * 2").write(target, "parquet", mode="replace")
    assert sorted(row["n"] for row in read("table", peer=embedded).collect()) == [8, 16]


@pytest.mark.parametrize("when", ["before", "during", "before a limit"])
def test_a_changed_file_fails_the_query_before_it_commits(embedded, monkeypatch, tmp_path, when):
    path = tmp_path / "a.parquet"
    parquet.write_table(pa.table({"n": range(200_000)}), path, row_group_size=20_000)
    before, submit = path.stat(), Cluster.submit

    def rewrite(value):
        if path.stat().st_ctime_ns == before.st_ctime_ns:
            path.write_bytes(path.read_bytes())
            os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns))
        return value

    rows = read(path, peer=embedded)
    if when == "before":
        monkeypatch.setattr(Cluster, "submit", lambda self, pack: submit(self, rewrite(pack)))
    else:
        rows = rows.map(rewrite, schema={"n": int})
    if when == "before a limit":
        rows = rows.limit(190_000)
    with pytest.raises(JobError, match=r"a\.parquet was changed while") as error:
        rows.write("tag://out", "parquet", retries=0)
    assert "peerdisco-version" not in str(error.value)
    assert not peerdisco.DDFS(embedded).exists("out")


def test_only_the_growing_log_among_csv_files_is_copied(embedded, monkeypatch):
    for name in ("old.csv", "new.csv"):
        Path(name).write_text("n,m\n1,x\n")
    os.utime("old.csv", (0, 0))
    sent, submit = [], Cluster.submit

    def append_and_submit(cluster, pack):
        with Path("new.csv").open("a") as log:
            log.write("5,x\n")
        return submit(cluster, pack)

    monkeypatch.setattr("peerdisco.client.jobs.inputs.FILES_PER_SLOT", 0)
    monkeypatch.setattr(Cluster, "put_blob", lambda *a, **k: sent.append(1) or put_blob(*a, **k))
    monkeypatch.setattr(Cluster, "submit", append_and_submit)
    assert list(read("*.csv", peer=embedded).agg(n="sum(n)").collect(retries=0)) == [{"n": 2}]
    assert len(sent) == 1


@pytest.mark.parametrize("form", ["files", "parquet", "json"])
@pytest.mark.parametrize("limit", [None, 2])
def test_a_file_that_has_been_read_may_change_and_move(embedded, tmp_path, form, limit):
    path = tmp_path / f"a.{form}"
    if form == "parquet":
        write(path, 1)
    else:
        path.write_text('[{"n": 1}]')

    def archive(_):
        path.write_text("processed")
        path.rename(tmp_path / "done")
        return 1

    rows = read(path, form, peer=embedded).map(archive)
    assert list((rows.limit(limit) if limit else rows).collect(retries=0)) == [1]


@pytest.mark.parametrize("bypasses", [False, True])
def test_a_reader_can_neither_hide_a_change_nor_bypass_the_check(tmp_path, bypasses):
    (path := tmp_path / "a").write_text("old")
    url = in_place.find_urls([path])[path]

    def read_carelessly():
        with path.open("rb") as file, reading_named_version(url, file, "a", str) as checked:
            path.write_text("new")
            with suppress(OSError):
                os.read(checked.fileno(), 3) if bypasses else checked.read()

    with pytest.raises(OSError, match="was changed"):
        read_carelessly()


@pytest.mark.parametrize(("system", "is_same"), [("fuse.unionfs", True), ("ext4", False)])
def test_only_fuse_may_renumber_a_file(tmp_path, monkeypatch, system, is_same):
    (mounts := tmp_path / "mounts").write_text(f"36 35 0:99 / /mnt rw shared:1 - {system} x rw\n")
    monkeypatch.setattr(input_versions, "MOUNTS", mounts)
    monkeypatch.setattr(
        input_versions, "find_file_system", input_versions.find_file_system.__wrapped__
    )

    def version(inode, changed):
        times = {"st_mtime_ns": 1, "st_ctime_ns": changed}
        status = SimpleNamespace(st_dev=os.makedev(0, 99), st_ino=inode, st_size=1, **times)
        return input_versions.version_of_file(status)

    assert (version(1, 1) == version(2, 1)) == is_same
    assert version(1, 1) != version(1, 2)


def test_a_resumed_query_reads_only_changed_files_again(embedded):
    for number in range(3):
        write(f"in/{number}.parquet", number)

    def compute(**options):
        total = read("in", peer=embedded).agg(n="sum(n)")
        return total.select(n="if(n = 3, error('three'), n)").collect(retries=0, **options)

    with pytest.raises(peerdisco.PeerdiscoError, match="three"):
        compute()
    write("in/0.parquet", 10)
    rows = compute(resume=embedded.jobs().jobs[0].name)
    assert list(rows) == [{"n": 13}]
    assert rows.jobs[0].status().stages[0].reused == 2


@pytest.mark.parametrize(
    "name", ["table", "table/", "table/year=*", "texts/", "texts/**/*.csv", "texts/[ab].cs?"]
)
def test_a_url_finds_the_same_rows_as_its_path(tmp_path, monkeypatch, name):
    root = tmp_path / "shared [1] 100%"
    write(root / "table/year=2025/a.parquet", 1)
    write(root / "table/year=2026/a.parquet", 2)
    (root / "table/_SUCCESS").touch()
    (root / "texts/more").mkdir(parents=True)
    for number, file in enumerate(["a.csv", ".hidden.csv", "more/c [*].csv"]):
        (root / "texts" / file).write_text(f"n,m\n{number},x\n")
    monkeypatch.chdir(root)
    expected = list(read(name if "/" in name else Path(name)).collect(runner="inline"))
    assert expected == list(read(f"{root.as_uri()}/{name}").collect(runner="inline")) != []


def test_the_advice_for_a_shared_folder_works(tmp_path):
    (tmp_path / "a.csv").write_text("n,m\n1,2\n")
    url = tmp_path.as_uri()
    options = {"map": lambda line, _: [(line, 1)], "runner": "inline"}
    with pytest.raises(BadInput, match="is a directory") as error:
        Job().run(input=[url], **options)
    pattern = str(error.value).split("'")[1]
    assert pattern == f"{url}/*"
    assert len(list(Job().run(input=[pattern], **options).result())) == 2
    with pytest.raises(BadJob, match="its next run"):
        read(url).write(tmp_path / "out.csv", runner="inline")
    for missing in ("*.parquet", "absent/"):
        with pytest.raises(BadInput, match="pass the URL of each file"):
            read(f"{url}/{missing}")
