"""Tasks of real nodes write a job's output, to tags and to a folder that they share."""

import io
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor, wait

import pytest

from peerdisco import DDFS, BadInput, BadJob, Job, JobError, csv_reader, result_iterator
from peerdisco.functions import Task, nop_reduce, parquet_reader
from tests.peerdisco.end_to_end.conftest import wait_until
from tests.peerdisco.end_to_end.written_files import as_one_file

NUMBERS = [f"raw://{number}" for number in range(4)]


def ten(entry, params):
    for number in range(10):
        yield int(entry), number


def test_a_tag_is_replaced_and_read_by_the_next_job(cluster, three, peerdisco):
    ddfs, options = DDFS(cluster), {"output": "tag://written:sales", "output_format": "csv"}
    Job("old", peer=cluster).run(input=["raw://9"], map=ten, **options).wait()
    job = Job("new", peer=cluster).run(input=NUMBERS, map=ten, output_columns="a,b", **options)
    job.wait()
    names = [file.name for file in ddfs.pull("written:sales")]
    assert [(name, 10) for name in sorted(names)] == list(job.result())
    whole = "a,b\n" + "".join(f"{a},{b}\n" for a in range(4) for b in range(10))
    assert whole == peerdisco("ddfs", "cat", "written:sales", peer=three[0].http).stdout
    assert whole.encode() == as_one_file(ddfs, "written:sales")
    job.purge()

    def rows(row, params):
        yield int(row["a"]), int(row["b"])

    again = Job("next", peer=cluster).run(
        input=["tag://written:sales"], map_reader=csv_reader, map=rows
    )
    assert [(a, b) for a in range(4) for b in range(10)] == list(again.result())

    before = list(ddfs.blobs("written:sales"))
    failing = Job("bad", peer=cluster).run(input=[*NUMBERS, "raw://x"], map=ten, **options)
    with pytest.raises(JobError):
        failing.wait()
    assert [(3, 0)] == list(failing.debug("map:3"))[:1]
    assert before == list(ddfs.blobs("written:sales"))


@pytest.mark.filterwarnings("ignore:tasks have written columns of different types")
def test_the_parts_in_a_tag_have_one_schema(cluster, three):
    pytest.importorskip("pyarrow")

    def mixed(entry, params):
        yield entry, {"0": None, "1": 1}.get(entry, 0.5)

    def typed(batch, params):
        yield str(batch.schema.field("value").type), batch["value"][0].as_py()

    for runner in (None, "inline"):
        tag = f"tag://written:{runner}@parquet"
        Job("mixed", peer=cluster).run(
            input=NUMBERS[:3], map=mixed, output=tag, runner=runner
        ).wait()
        job = Job("typed", peer=cluster).run(
            input=[tag], map_reader=parquet_reader, map=typed, runner="inline"
        )
        assert [("double", one) for one in (None, 1, 0.5)] == list(job.result())
        with pytest.raises(BadInput, match="one of several Parquet files"):
            as_one_file(DDFS(cluster), tag)
    pandas = pytest.importorskip("pandas")
    frames = (pandas.read_parquet(io.BytesIO(file.read())) for file in DDFS(cluster).pull(tag))
    assert ["0", "1", "2"] == sorted(pandas.concat(frames)["key"])
    pytest.importorskip("fsspec")
    frame = pandas.read_parquet(f"ddfs://{tag[6:]}", storage_options={"peer": three[0].http})
    assert ["0", "1", "2"] == list(frame["key"])


@pytest.mark.ci
def test_the_page_of_a_tag_has_its_rows_types_and_job(cluster):
    pytest.importorskip("pyarrow")

    def get(path):
        with cluster.session.stream("GET", path) as response:
            return response.read().decode()

    job = Job("paged", peer=cluster).run(
        input=NUMBERS[:3], map=lambda line, _: [(line, 0.5)] * 700, output="tag://paged@parquet"
    )
    job.wait()
    assert '"types":["string","double"]' in get("/api/v1/tags/paged@parquet/preview")
    html = get("/data/paged@parquet")
    for part in ("Rows</dt><dd>2,100<", "Columns</dt><dd>2<", ">double<", "Written by"):
        assert part in html
    assert job.name == DDFS(cluster).history("paged@parquet").events[0].job
    DDFS(cluster).put("paged@parquet", [])
    assert "Written by" not in get("/data/paged@parquet")


@pytest.mark.ci
def test_a_tag_with_other_data_is_not_replaced(cluster, tmp_path):
    ddfs = DDFS(cluster)
    (tmp_path / "mine.txt").write_text("1\n")
    ddfs.chunk("written:mine", [str(tmp_path / "mine.txt")])
    with pytest.raises(BadJob, match="not the output of a job"):
        Job("same", peer=cluster).run(
            input=["tag://written:mine"], map=ten, output="tag://written:mine", output_format="csv"
        )
    assert b"1\n" == as_one_file(ddfs, "written:mine")


@pytest.mark.quick
def test_commands_write_an_output(cluster, three, peerdisco):
    options = ("--map", "tr a b", "--output", "tag://written:stream@txt")
    peerdisco("job", "stream", *options, "raw://a", peer=three[0].http)
    assert b"b\n" == as_one_file(DDFS(cluster), "written:stream@txt")


def test_a_tag_with_a_write_token_is_not_written(cluster, tmp_path):
    ddfs, options = DDFS(cluster), {"input": NUMBERS, "output": "tag://written:kept@txt"}

    def waits(entry, params):
        while not (tmp_path / "go").exists():
            time.sleep(0.01)
        yield entry, 1

    job = Job("late", peer=cluster).run(map=waits, **options)
    ddfs.put("written:kept@txt", [["raw://old"]])
    ddfs.setattr("written:kept@txt", "ddfs:write-token", "secret")
    (tmp_path / "go").touch()
    with pytest.raises(JobError, match=r"cannot write the output .* write token"):
        job.wait()
    assert not any(text.startswith("READY") for _, (_, _, text) in job.events())
    with pytest.raises(BadJob, match="needs a write token"):
        Job("early", peer=cluster).run(map=ten, **options)
    assert [["raw://old"]] == list(ddfs.blobs("written:kept@txt"))


@pytest.mark.filterwarnings("ignore:the job has no input")
def test_a_folder_has_each_part_once_although_attempts_died(cluster, tmp_path):
    pytest.importorskip("fsspec")
    folder = tmp_path / "out"

    def dies_once(records, params):
        import os

        yield from records
        if not (mark := tmp_path / str(Task.taskid)).exists():
            mark.touch()
            os._exit(1)

    job = Job("folder", peer=cluster).run(
        input=NUMBERS,
        map=ten,
        partition=lambda key, count, params: key // 2,
        partitions=2,
        sort=True,
        reduce=dies_once,
        output=folder.as_uri(),
        output_format="text",
    )
    names = [name for name, _ in job.result()]
    assert ["_SUCCESS", *names] == sorted(one.name for one in folder.iterdir())
    lines = "".join((folder / name).read_text() for name in names).splitlines()
    assert Counter(f"{a}\t{b}" for a in range(4) for b in range(10)) == Counter(lines)
    assert sorted(line[0] for line in lines) == [line[0] for line in lines]

    without_input = {"input": [], "map": ten, "reduce": nop_reduce, "output_format": "csv"}
    with pytest.raises(BadJob, match="no input"):
        Job("none", peer=cluster).run(output=folder.as_uri(), **without_input)
    Job("none", peer=cluster).run(output=(tmp_path / "new").as_uri(), **without_input).wait()
    assert ["key,value\n"] == [one.read_text() for one in tmp_path.glob("new/part-*")]


def test_a_killed_job_leaves_either_no_parts_or_all_parts_in_a_folder(cluster, tmp_path):
    """The first job is killed in a map, the second between two moves of its commit."""
    pytest.importorskip("fsspec")
    folder = tmp_path / "out"

    def pause(name):
        (tmp_path / name).touch()
        while (tmp_path / name).exists():
            time.sleep(0.01)

    def slow(entry, params):
        yield entry, 1
        if entry == "3":
            pause("map")

    class SlowMoves:
        """Unpickling it in a task slows down the file system."""

        def __reduce__(self):
            return slow_down, ()

    def slow_down():
        import shutil

        def move(source, target, move=shutil.move):
            move(source, target)
            if "part-00001" in target:
                pause("commit")

        shutil.move = move

    options = {"input": NUMBERS, "output": folder.as_uri(), "output_format": "text"}
    job = Job("killed", peer=cluster).run(map=slow, **options)
    wait_until((tmp_path / "map").exists, "the last map")
    assert job.cancel()
    assert ["_temporary"] == [one.name for one in folder.iterdir()]

    job = Job("late", peer=cluster).run(map=ten, params=SlowMoves(), isolated=True, **options)
    wait_until((tmp_path / "commit").exists, "the commit")
    with ThreadPoolExecutor() as pool:
        killing = pool.submit(job.cancel)
        assert not wait([killing], timeout=1.5).done
        (tmp_path / "commit").unlink()
    assert not killing.result()
    assert ["_SUCCESS", *dict(job.result())] == sorted(one.name for one in folder.iterdir())


@pytest.mark.parametrize("runner", [None, "inline"])
def test_the_parts_of_a_total_order_read_in_order(cluster, runner):
    def scrambled(entry, params):
        return ((f"{number * 7919 % 400:03}", entry) for number in range(int(entry), 400, 4))

    tag = f"tag://written:sorted-{runner}@txt"
    job = Job("sorted", peer=cluster).run(
        input=NUMBERS, map=scrambled, sort="total", partitions=3, output=tag, runner=runner
    )
    assert 3 == len(list(job.result()))
    lines = result_iterator(tag, reader=lambda file, size, url: file, peer=cluster)
    assert list(range(400)) == [int(line[:3]) for line in lines]


def test_job_submit_has_the_flags(three, peerdisco, tmp_path):
    (tmp_path / "job.py").write_text("def map(entry, params):\n    yield entry, 1\n")
    flags = ("--output", "tag://written:cli", "--output-format", "jsonl", "--output-columns", "a,b")
    peer = three[0].http
    peerdisco("job", "submit", str(tmp_path / "job.py"), "raw://x", *flags, "--wait", peer=peer)
    assert '{"a": "x", "b": 1}\n' == peerdisco("ddfs", "cat", "written:cli", peer=peer).stdout
