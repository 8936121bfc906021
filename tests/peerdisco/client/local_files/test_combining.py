"""The small files of a dataset are sent in combined blobs, but each remains its own input."""

import gzip
import io
import json
import random
from pathlib import Path

import pytest
from msgspec.structs import replace

pytest.importorskip("duckdb")

import pyarrow as pa
from pyarrow import feather, parquet

from peerdisco import Command, Job, jobpack, read
from peerdisco.client import Cluster
from peerdisco.client.errors import BadInput, JobError
from peerdisco.client.jobs import packing, small_files
from peerdisco.client.local_files import combining
from peerdisco.client.local_files.uploader import Uploader
from peerdisco.client.storage import chunking as chunking_module
from peerdisco.client.storage.chunk_contents import Chunking
from peerdisco.functions import Task, csv_reader
from peerdisco.messages import Slice, SliceTable
from peerdisco.node.coordination.inputs import resolving
from peerdisco.node.coordination.leader import coordinator
from peerdisco.node.runner import job_blobs
from peerdisco_common.urls import blob_id

pytestmark = pytest.mark.ci
FILES = 6


@pytest.fixture(autouse=True)
def _few_files_suffice(monkeypatch, tmp_path):
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    monkeypatch.setattr(combining, "FILES_MIN", 2)
    monkeypatch.setattr(combining, "BLOB_BYTES_MAX", 3 * combining.FILE_OVERHEAD_BYTES)
    monkeypatch.setattr(small_files, "FILES_MIN", 2)


@pytest.fixture
def sent(monkeypatch):
    """The blobs that the client has uploaded."""
    blobs, put = [], Cluster.put_blob
    monkeypatch.setattr(
        Cluster, "put_blob", lambda *a, **k: blobs.append(put(*a, **k)) or blobs[-1]
    )
    return blobs


@pytest.fixture
def files(tmp_path):
    """Two files are equal, and one is empty."""
    (tmp_path / "files").mkdir()
    paths = [tmp_path / "files" / f"{number}.bin" for number in range(FILES)]
    for path, text in zip(paths, ["a", "", "b", "a", "c", "d"], strict=True):
        path.write_text(text * 10)
    return paths


def write_rows(path, rows):
    table = pa.Table.from_pylist(rows)
    lines = "".join(json.dumps(row) + "\n" for row in rows).encode()
    csv = "n,word\n" + "".join(f"{row['n']},{row['word']}\n" for row in rows)
    writers = {
        "parquet": lambda: parquet.write_table(table, path, row_group_size=2),
        "arrow": lambda: feather.write_feather(table, path),
        "json": lambda: path.write_text(json.dumps(rows)),
        "jsonl": lambda: path.write_bytes(lines),
        "jsonl.gz": lambda: path.write_bytes(gzip.compress(lines)),
        "csv": lambda: path.write_text(csv),
        "csv.gz": lambda: path.write_bytes(gzip.compress(csv.encode())),
    }
    writers[path.name.partition(".")[2]]()


def spec_of(cluster, job):
    return jobpack.parse(cluster.job_pack(job.name)).spec


def store(cluster, paths, chunking=None):
    combiner = Uploader(cluster, "job", may_combine=True)
    return combiner, combiner.store(paths, chunking)


def test_each_file_keeps_its_name_and_contents(cluster, files, sent):
    paths = [*files, files[2]]
    rows = read(paths, "files").collect(peer=cluster)
    assert [(row["name"], row["content"]) for row in rows] == [
        (str(path), path.read_bytes()) for path in paths
    ]
    spec = spec_of(cluster, rows.jobs[0])
    assert spec.slices.urls == tuple(entry[0] for entry in cluster.tag(spec.temporary_tag).urls)
    assert {blob.url for blob in sent} == set(spec.slices.urls)


def test_a_long_list_of_inputs_keeps_the_names_of_its_files(cluster, files, monkeypatch):
    """Regression: above 12 MiB of URLs and names, each file was named by its blob's URL."""
    monkeypatch.setattr(coordinator, "PIECE_INPUTS", 1)
    monkeypatch.setattr(resolving, "INPUTS_BYTES_MAX", FILES * 100)
    rows = read(files, "files").collect(peer=cluster)
    assert [row["name"] for row in rows] == list(map(str, files))


@pytest.mark.parametrize(
    "extension", ["parquet", "arrow", "json", "jsonl", "jsonl.gz", "csv", "csv.gz"]
)
def test_every_format_is_read_from_a_combined_blob(cluster, tmp_path, extension):
    rows = [{"n": number, "word": f"w{number}"} for number in range(4 * FILES)]
    for number in range(FILES):
        write_rows(tmp_path / f"{number}.{extension}", rows[4 * number : 4 * number + 4])
    result = read(f"{tmp_path}/*.{extension}").collect(peer=cluster)
    assert list(result) == rows
    assert all(spec_of(cluster, result.jobs[0]).slices)


def test_a_small_parquet_file_can_still_be_split(cluster, tmp_path):
    rows = [{"n": number, "word": f"{number:0200}"} for number in range(8)]
    write_rows(tmp_path / "0.parquet", rows[:4])
    write_rows(tmp_path / "1.parquet", rows[4:])
    result = read(f"{tmp_path}/*.parquet").map(dict).collect(peer=cluster, split_size=1024)
    spec = spec_of(cluster, result.jobs[0])
    assert list(result) == rows
    assert all(spec.slices)
    assert len(spec.splits) == 2


def test_an_error_names_the_file_which_can_be_debugged_and_resumed(cluster, files, sent):
    def fail(row):
        return 1 / (row["content"] != b"c" * 10)

    with pytest.raises(ZeroDivisionError, match=r"4\.bin") as failure:
        read(files, "files").map(fail).collect(peer=cluster, single_task=False, retries=0)
    failed = Job(failure.value.__cause__.job, peer=cluster)
    with pytest.raises(ZeroDivisionError):
        failed.debug(trusted=True)
    sent.clear()
    repaired = read(files, "files").map(lambda _: 1.0)
    rows = repaired.collect(peer=cluster, single_task=False, resume=failed.name)
    assert list(rows) == [1.0] * FILES
    assert rows.jobs[0].status().stages[0].reused
    assert not sent


def test_the_cache_does_not_depend_on_how_files_were_sent(cluster, files, monkeypatch):
    names = read(files, "files").map(lambda row: row["name"])
    names.collect(peer=cluster, cache=True)
    monkeypatch.setattr(combining, "FILES_MIN", 100)
    files[0].write_text("changed")
    (job,) = names.collect(peer=cluster, cache=True).jobs
    assert spec_of(cluster, job).slices is None
    assert job.status().stages[0].reused == FILES - 1


def test_a_rerun_keeps_the_combined_blobs_of_a_purged_job(cluster, files):
    (job,) = read(files, "files").collect(peer=cluster).jobs
    copy = Job(cluster.rerun(job.name), peer=cluster)
    copy.wait()
    urls = spec_of(cluster, job).slices.urls
    job.purge()
    assert all(cluster.has_blob(blob_id(url)) for url in urls)
    Job(cluster.rerun(copy.name), peer=cluster).wait()


def test_some_jobs_send_single_files(cluster, files, monkeypatch):
    (job,) = read(files, "files").collect(peer=cluster, max_failed_inputs=0.5).jobs
    assert spec_of(cluster, job).slices is None
    for options in (
        {},
        {"group_files": True, "map_reader": lambda file, *_: [file.fileno()]},
        {"group_files": True, "map_input_stream": [lambda file, *_: [file.fileno()]]},
    ):
        job = Job(peer=cluster).run(input=files, map=lambda line, _: [(line, 1)], **options)
        job.wait()
        assert spec_of(cluster, job).slices is None
    with monkeypatch.context() as patch:
        patch.setattr(combining, "FILES_MIN", 10**6)
        with pytest.raises(ZeroDivisionError) as failure:
            read(files, "files").map(lambda _: 1 / 0).collect(peer=cluster, retries=0)
    resumed = failure.value.__cause__.job
    with pytest.warns(UserWarning, match="has finished no task"):
        (job,) = read(files, "files").map(len).collect(peer=cluster, resume=resumed).jobs
    assert spec_of(cluster, job).slices is None


def test_the_default_of_max_failed_inputs_also_sends_single_files(cluster, files, monkeypatch):
    status = cluster.status()
    lenient = replace(status, facts=replace(status.facts, max_failed_inputs=0.5))
    monkeypatch.setattr(Cluster, "status", lambda _: lenient)
    (job,) = read(files, "files").collect(peer=cluster).jobs
    assert spec_of(cluster, job).slices is None
    (job,) = read(files, "files").collect(peer=cluster, max_failed_inputs=0).jobs
    assert spec_of(cluster, job).slices


def test_the_error_for_a_lost_combined_blob_names_a_file(cluster, files, monkeypatch):
    monkeypatch.setattr(job_blobs, "blob_id", lambda _: f"b3-{0:064}")
    with pytest.raises(JobError, match=r"(?s)its combined blob is unavailable.*files/\d\.bin"):
        read(files, "files").collect(peer=cluster, retries=0)


@pytest.mark.parametrize("chunking", [None, Chunking(for_job=True)], ids=["whole", "chunks"])
def test_only_the_blob_of_a_changed_file_is_sent_again(cluster, files, sent, chunking):
    store(cluster, files, chunking)
    assert len(sent) == 2
    files[-1].write_text("e" * 10)
    store(cluster, files, chunking)
    assert len(sent) == 3


def test_texts_are_split_again_only_after_a_change_or_a_warning(cluster, files, monkeypatch):
    split, original = [], chunking_module.chunk_and_put

    def watch(cluster, sources, *others):
        split.extend(source.path for source in sources)
        return original(cluster, sources, *others)

    monkeypatch.setattr(chunking_module, "chunk_and_put", watch)
    first, blobs = store(cluster, files, Chunking(for_job=True))
    split.clear()
    second, same_blobs = store(cluster, files, Chunking(for_job=True))
    assert (second.slices, same_blobs, split) == (first.slices, blobs, [])
    files[-1].write_bytes(b"\0" + b"d" * 9)
    for _ in range(2):
        split.clear()
        with pytest.warns(UserWarning, match=r"5\.bin"):
            store(cluster, files, Chunking(for_job=True))
        assert split == files[3:]


def test_one_task_aggregates_the_parquet_files_of_several_combined_blobs(tmp_path, cluster):
    for number in range(FILES):
        write_rows(tmp_path / f"{number}.parquet", [{"n": number, "word": "w"}])
    total = read(f"{tmp_path}/*.parquet").agg(total="sum(n)")
    assert list(total.collect(peer=cluster, single_task=True)) == [{"total": 15}]


def test_a_few_changes_affect_a_few_blobs(monkeypatch):
    def plan(sizes):
        batches = combining.plan_batches(dict(sorted(sizes.items())))
        return {tuple(files.items()) for batch in batches for files in batch}

    monkeypatch.undo()
    chance = random.Random(1)
    sizes = {Path(f"{n // 1000}/{n:05}.jpg"): chance.randrange(20_000) for n in range(10_000)}
    before = plan(sizes)
    assert 60 < len(before) < 130
    del sizes[Path("0/00007.jpg")]
    sizes |= {Path("3/03500b.jpg"): 200_000, Path("7/07000.jpg"): 1}
    assert 3 <= len(plan(sizes) - before) <= 6


def test_a_file_that_changes_or_vanishes_is_not_combined(cluster, files, monkeypatch):
    class Rewritten(io.FileIO):
        def read(self, size):
            data = super().read(size)
            if data == b"b" * 10:
                files[2].write_text("B" * 10)
            return data

    monkeypatch.setattr(combining, "version_of_file", lambda _: "the same tick")
    monkeypatch.setattr(io, "FileIO", Rewritten)
    combiner, blobs = store(cluster, files)
    assert {path for path, _ in combiner.slices} == set(files) - {files[2]}
    with cluster.open_blob(blobs[files[2]][0][0].id) as blob:
        assert blob.read() == b"B" * 10
    plan = combining.plan_batches
    monkeypatch.setattr(combining, "plan_batches", lambda sizes: files[0].unlink() or plan(sizes))
    with pytest.raises((OSError, BadInput), match=r"0\.bin"):
        store(cluster, files)


def test_text_that_expands_is_not_held_in_memory(cluster, tmp_path, monkeypatch):
    monkeypatch.setattr(combining, "BATCH_BYTES", 1)
    paths = [tmp_path / "0.txt.gz", tmp_path / "1.txt.gz"]
    for path in paths:
        path.write_bytes(gzip.compress(path.name.encode()))
    combiner, blobs = store(cluster, paths, Chunking(for_job=True))
    assert not combiner.slices
    assert all(cluster.has_blob(blobs[path][0][0].id) for path in paths)


def test_a_job_with_an_invalid_table_is_refused_and_long_names_do_not_drop_it(monkeypatch):
    url = f"blob:b3-{0:064}"
    table = SliceTable.build([None, Slice(url, 3, 4)])
    stages = jobpack.classic_stages(maps=True, reduces=False, partitions=0)
    spec = jobpack.new_spec("job@1", stages, {}, inputs=(("raw://a",), (url,)), slices=table)
    monkeypatch.setattr(resolving, "INPUTS_BYTES_MAX", 1)
    assert [given.slice for given in resolving.named_inputs(spec)] == [None, Slice(url, 3, 4)]
    for wrong in (replace(table, urls=()), replace(table, rows=b"1"), replace(table, urls=("x",))):
        with pytest.raises(jobpack.BadPack, match="combined blobs"):
            jobpack.check_new(replace(spec, slices=wrong))


def test_a_classic_job_groups_files_only_on_request(cluster, tmp_path, monkeypatch):
    monkeypatch.setattr(Cluster, "slots", lambda _: 1)
    monkeypatch.chdir(tmp_path)
    names = [f"{number}.txt" for number in range(12)]
    for name in names:
        Path(name).write_text(name)  # The last line of a file does not run into the next file.

    def count_tasks(**options):
        job = Job(peer=cluster).run(input=names, map=lambda line, _: [(line, 1)], **options)
        assert list(job.result()) == [(f"{name}\n", 1) for name in names]
        return job.status().stages[0].done

    assert count_tasks(group_files=True) < count_tasks() == len(names)
    assert count_tasks(group_files=True, max_failed_inputs=0.5) == len(names)
    job = Job(peer=cluster).run(input=names, map=Command("wc -l"), group_files=True)
    assert len(list(job.result())) == len(names) > job.status().stages[0].done


@pytest.fixture
def tables(tmp_path, monkeypatch):
    """Two files are equal, one is compressed, one is empty, and one is in UTF-16."""
    monkeypatch.setattr(Cluster, "slots", lambda _: 1)
    monkeypatch.chdir(tmp_path)
    contents = {f"{number}.csv": f"n,m\n{number // 2 * 2},x".encode() for number in range(1, 9)}
    contents |= {"a.csv.gz": gzip.compress(b"n,m\n10,y\n"), "b.csv": b""}
    contents["c.csv"] = "n,m\r\n11,\xe4\r\n".encode("utf-16")
    for name, data in contents.items():
        Path(name).write_bytes(data)
    return list(contents)


@pytest.mark.parametrize(
    "options",
    [
        {"map": lambda line, _: [(line, Task.inputs)]},
        {"map": lambda line, _: [(line, 1)], "encoding": "bytes"},
        {"map": lambda row, _: [(row["n"], row["m"])], "map_reader": csv_reader},
        {"map": Command('echo "$PEERDISCO_INPUT"; cat')},
    ],
    ids=["lines", "bytes", "rows", "command"],
)
def test_combined_blobs_do_not_change_a_grouped_job(cluster, tables, options, monkeypatch):
    combined = Job(peer=cluster).run(input=tables, group_files=True, **options)
    monkeypatch.setattr(combining, "FILES_MIN", 100)
    single = Job(peer=cluster).run(input=tables, group_files=True, **options)
    assert list(combined.result()) == list(single.result()) != []
    assert spec_of(cluster, combined).slices
    assert spec_of(cluster, single).slices is None


def test_a_grouped_job_names_its_bad_file_and_reuses_its_tasks(cluster, tables, sent, monkeypatch):
    def run(function, **options):
        return Job(peer=cluster).run(input=tables, map=function, group_files=True, **options)

    def copy(line, _):
        yield line, 1

    failed = run(lambda line, _: [(line, 1 // (not line.startswith("11,")))], retries=0)
    with pytest.raises(JobError, match=r"line 2 of c\.csv"):
        failed.wait()
    sent.clear()
    resumed = run(copy, resume=failed.name)
    resumed.wait()
    assert not sent
    expected = list(run(copy, cache=True).result())
    assert list(resumed.result()) == expected
    monkeypatch.setattr(combining, "FILES_MIN", 100)
    cached = run(copy, cache=True)
    assert list(cached.result()) == expected
    assert cached.status().stages[0].reused == cached.status().stages[0].done


def test_many_ungrouped_files_cause_a_warning(cluster, tables, monkeypatch):
    def run(names, **options):
        Job(peer=cluster).run(input=names, map=lambda line, _: [(line, 1)], **options).wait()

    monkeypatch.setattr(packing, "UNGROUPED_FILES_MAX", 2)
    with pytest.warns(UserWarning, match="each of 3 small files .* group_files=True"):
        run(tables[:3])
    run(tables[:2])
    run(tables[:3], group_files=True)
    run(tables[:3], max_failed_inputs=0.5)
