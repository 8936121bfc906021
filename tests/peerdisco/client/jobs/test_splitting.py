"""Large files of fsspec are read in ranges, and those of Parquet by several tasks."""

import os
import random
from functools import partial
from pathlib import Path

import fsspec
import pytest
from fsspec.registry import _registry
from fsspec.spec import AbstractBufferedFile

from peerdisco import Job, JobError
from peerdisco.client import BadJob
from peerdisco.client.submitting.stages import Stage
from peerdisco.functions import Task, parquet_reader

TEXT = b"".join(b"line %d %s\n" % (number, b"x" * 1000) for number in range(3000))


class Store(fsspec.AbstractFileSystem):
    """Like an object store: its files read ahead, and do not notice a change."""

    protocol = "store"
    cachable = False

    def info(self, path, **_):
        return {"name": path, "type": "file", "size": len(self.data), "ETag": hash(self.data)}

    def _open(self, path, **_):
        return StoredFile(self, path)


class StoredFile(AbstractBufferedFile):
    def _fetch_range(self, start, end):
        self.fs.fetched.append(len(part := self.fs.data[start : min(end, self.fs.cut)]))
        return part


@pytest.fixture
def store(monkeypatch):
    class Own(Store):
        data, cut, fetched = TEXT, 1 << 40, []

    monkeypatch.setitem(_registry, "store", Own)
    monkeypatch.setattr(fsspec, "available_protocols", lambda: ["store"])
    return Own


@pytest.fixture
def write(tmp_path):
    """Writes row groups of these sizes: `id` counts the rows, and `wide` has most of the bytes."""
    pa, parquet = pytest.importorskip("pyarrow"), pytest.importorskip("pyarrow.parquet")

    def write(sizes, seed=0, width=1000):
        rng, rows = random.Random(seed), sum(sizes)
        wide = pa.array([rng.randbytes(width) for _ in range(rows)], pa.binary())
        table = pa.table({"id": pa.array(range(rows), pa.int64()), "wide": wide})
        options = {"write_statistics": False, "compression": "none"}
        with parquet.ParquetWriter(tmp_path / "a.parquet", table.schema, **options) as writer:
            for size in sizes:
                writer.write_table(table[:size])
                table = table[size:]
        return tmp_path / "a.parquet"

    return write


def ids(batch, params):
    return [(number, Task.taskid) for number in batch["id"].to_pylist()]


def run(source="store://a", **more):
    options = {"map": ids, "map_reader": parquet_reader, "split_size": "256K", **more}
    return list(Job().run(runner="inline", input=[source], **options).result())


def read(reader):
    return [
        key for key, _ in run(map=lambda entry, _: [(entry, 0)], map_reader=reader, split_size=None)
    ]


@pytest.mark.parametrize("seed", range(8))
def test_every_row_is_read_once_whatever_the_row_groups(write, seed):
    rng = random.Random(seed)
    sizes = [rng.choice([0, 1, 7, 100, 900]) for _ in range(rng.choice([1, 3, 20]))]
    found = run(write(sizes, width=50), split_size=rng.choice(["4K", "10K", "33K"]))
    assert list(range(sum(sizes))) == [number for number, _ in found]


@pytest.mark.ci
@pytest.mark.parametrize(("size", "tasks"), [("256K", 4), (0, 1), (None, 1)])
def test_split_size_sets_the_number_of_tasks(write, size, tasks):
    assert tasks == len({task for _, task in run(write([50] * 20), split_size=size)})


@pytest.mark.quick
@pytest.mark.parametrize("size", [-1, 5, "big", True, 1.5])
def test_a_bad_split_size_is_refused(size):
    with pytest.raises(BadJob, match="split_size must be"):
        run(split_size=size)


@pytest.mark.ci
def test_a_reader_of_the_user_gets_the_whole_file(write):
    with pytest.warns(UserWarning, match="split_size has no effect"):
        found = run(write([50] * 20), map_reader=lambda *given: parquet_reader(*given))
    assert [(number, 0) for number in range(1000)] == found


def test_of_named_inputs_those_with_parquet_reader_are_split(write):
    path = write([50] * 20).as_uri()
    job = Job().run(
        runner="inline",
        inputs={"own": path, "split": path},
        map_reader={"own": lambda *given: parquet_reader(*given), "split": parquet_reader},
        map=ids,
        split_size="256K",
    )
    found = list(job.result())
    assert ([*range(1000)] * 2, 4) == ([number for number, _ in found], found[-1][1])


@pytest.mark.ci
def test_the_first_stage_of_a_pipeline_is_split(write):
    def process(interface, state, label, entries):
        for batch in entries:
            for pair in ids(batch, None):
                interface.output(0).add(*pair)

    stage = Stage("read", process=process, input_chain=[parquet_reader])
    found = run(write([50] * 20), map=None, map_reader=None, pipeline=[("split", stage)])
    assert (list(range(1000)), 3) == ([number for number, _ in found], found[-1][1])


@pytest.mark.quick
def test_splits_keep_the_index_of_pandas_and_the_columns_of_folders(tmp_path):
    pandas, _ = pytest.importorskip("pandas"), pytest.importorskip("pyarrow")
    (tmp_path / "year=2026").mkdir()
    frame = pandas.DataFrame({"n": range(5000)}, pandas.RangeIndex(10, 10_010, 2, name="id"))
    frame.to_parquet(tmp_path / "year=2026/a.parquet", row_group_size=300)
    found = run(tmp_path, split_size="8K", map=lambda b, _: [(r, 0) for r in b.to_pylist()])
    assert frame.reset_index().assign(year=2026).to_dict("records") == [row for row, _ in found]


@pytest.mark.ci
def test_only_the_wanted_columns_are_fetched(store, write):
    store.data = write([500] * 8).read_bytes()
    found = run(map_reader=partial(parquet_reader, columns=["id"]), split_size="1M")
    assert (list(range(4000)), 3) == ([number for number, _ in found], found[-1][1])
    assert sum(store.fetched) < len(store.data) / 10
    store.fetched.clear()
    run(split_size="1M")
    assert sum(store.fetched) < len(store.data) * 1.1


@pytest.mark.parametrize("is_remote", [True, False])
def test_a_file_that_changes_between_two_tasks_is_refused(store, write, is_remote):
    """The new version has the same size and the same footer."""
    later, path = write([500] * 4, seed=1).read_bytes(), write([500] * 4)
    store.data = path.read_bytes()

    def change(entries, params):
        if Task.taskid:
            store.data = later
            path.write_bytes(later)

    with pytest.raises(OSError, match="has changed since the job was submitted"):
        run("store://a" if is_remote else path.as_uri(), map_init=change)


def test_a_text_is_read_while_it_arrives(store):
    found = run(split_size=None, map=lambda line, _: [(line, sum(store.fetched))], map_reader=None)
    assert "".join(line for line, _ in found).encode() == TEXT
    assert found[0][1] < len(TEXT) / 4
    assert len(store.fetched) < 10


def changing_to(store, later):
    def reader(file, size, url):
        yield file.readline()
        store.data = later
        yield from file

    return reader


@pytest.mark.parametrize("later", [TEXT.upper(), TEXT.upper() * 2, TEXT[:5000]], ids=len)
def test_a_text_that_is_replaced_meanwhile_is_refused(store, later):
    with pytest.raises(OSError, match=r"store://a: .*changed while it was being read"):
        read(changing_to(store, later))


def test_a_text_may_grow_meanwhile(store):
    assert b"".join(read(changing_to(store, TEXT + b"more\n"))) == TEXT + b"more\n"


@pytest.mark.quick
def test_a_cut_text_is_refused_even_if_its_reader_ignores_the_error(store):
    def reader(file, size, url):
        try:
            yield from file
        except OSError:
            return

    store.cut = 2_000_000
    with pytest.raises(OSError, match=rf"store://a: .*ended after 2000000 of {len(TEXT)} bytes"):
        read(reader)


@pytest.mark.ci
def test_a_reader_may_use_the_descriptor_and_the_path(store):
    assert [TEXT] == read(lambda file, size, url: [os.read(file.fileno(), size)])
    assert [TEXT] == read(lambda file, size, url: [Path(file.name).read_bytes()])


@pytest.mark.ci
def test_a_reader_may_seek_anywhere_at_a_bounded_cost(store):
    places = random.Random(0).choices(range(len(TEXT) + 9), k=500)

    def reader(file, size, url):
        return [(file.seek(place), file.read(700)) for place in places]

    assert [(place, TEXT[place : place + 700]) for place in places] == read(reader)
    assert sum(store.fetched) < 5 * len(TEXT)


def test_errors_and_tasks_name_the_part_and_its_rows(write, cluster):
    def failing(batch, params):
        assert 777 not in batch["id"].to_pylist()
        return []

    reader = partial(parquet_reader, batch_rows=50)
    options = {"map": failing, "map_reader": reader, "split_size": "256K"}
    path, place = write([250] * 4), r"record 1 of part 4/4 of \S*a.parquet, rows 751 to 800"
    with pytest.raises(AssertionError, match=r"at rows 751 to 800 of \S*a.parquet"):
        run(path, **options)
    job = Job("parts", cluster).run(input=[path], **options)
    with pytest.raises(JobError, match=place):
        job.wait()
    assert cluster.tasks(job.name, 0).tasks[1].input.startswith("part 2/4 of ")


def test_split_size_is_not_for_text():
    with pytest.warns(UserWarning, match="split_size has no effect"):
        run("raw://a", map=lambda line, params: [], map_reader=None)
