"""`parallel=True` changes where a function is called, and nothing that its query returns."""

import errno
import gzip
import io
import json
import sqlite3
import zipfile
from pathlib import Path

import pytest

pytest.importorskip("duckdb")

import numpy as np
import pyarrow as pa
from pyarrow import parquet

from peerdisco import BadInput, BadQuery, from_items, increment_counter, per_process, read
from peerdisco.dataset.plan.dividing import STAGE_TASKS_MAX, TASKS, Divide
from peerdisco.worker.failure import is_damaged_image, is_fault_of_record, is_transient

pytestmark = pytest.mark.ci

INLINE = {"runner": "inline"}
ROWS = 24


@pytest.fixture(autouse=True)
def numbers(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    parquet.write_table(pa.table({"n": range(ROWS)}), "n.parquet")
    Path("n.csv").write_text("n,text\n" + "".join(f'{n},"a\nb"\n' for n in range(ROWS)))
    Path("n.jsonl").write_text("".join(json.dumps({"n": n}) + "\n" for n in range(ROWS)))
    return read("n.parquet")


def count_tasks(rows):
    return [stage.done for stage in rows.jobs[0].status().stages]


def counted(row):
    increment_counter("calls")
    return row


def halve(row):
    return {"n": counted(row)["n"] / 2 if row["n"] % 2 else row["n"]}


def first_of_each(batch):
    return batch.slice(0, 1)


QUERIES = {
    "map": lambda rows, **how: rows.map(halve, **how),
    "filters": lambda rows, **how: rows.filter(counted, **how).filter(lambda r: r["n"] % 3, **how),
    "flat_map": lambda rows, **how: rows.flat_map(lambda r: [r] * 2, **how).map(halve, **how),
    "batches": lambda rows, **how: rows.map(halve, **how).map_batches(first_of_each, rows=5, **how),
    "serial after": lambda rows, **how: rows.filter(counted, **how).map_batches(first_of_each),
    "sorted": lambda rows, **how: rows.sort("n desc").map(halve, **how),
    "window": lambda rows, **how: rows.map(halve, **how).select(before="lag(n) over ()"),
    "empty": lambda rows, **how: rows.filter("n < 0").map(halve, schema={"n": int}, **how),
    "used twice": lambda rows, **how: (kept := rows.filter(counted, **how)).union(kept).sort("n"),
    "limited map": lambda rows, **how: rows.map(halve, **how).limit(3, offset=1),
    "limited filter": lambda rows, **how: rows.filter(counted, **how).map(halve).limit(3),
    "limited batches": lambda rows, **how: rows.map_batches(counted, rows=2, **how).limit(3),
}


@pytest.mark.parametrize("name", QUERIES)
def test_rows_their_order_and_the_number_of_calls_stay_the_same(numbers, name):
    plain = QUERIES[name](numbers).collect(**INLINE)
    parallel = QUERIES[name](numbers, parallel=True).collect(**INLINE)
    assert parallel.to_arrow() == plain.to_arrow()
    assert parallel.jobs[0].counters() == plain.jobs[0].counters()


@pytest.mark.quick
@pytest.mark.parametrize(
    ("rows", "senders", "task_rows", "tasks"),
    [
        (0, 1, 0, 1),
        (100, 1, 0, 4),
        (10**6, 1, 0, TASKS),
        (10**6, 1000, 0, STAGE_TASKS_MAX // 1024),
        (1000, 1000, 0, 1),
        (10**6, 10**6, 0, 1),
        (1000, 1000, 100, 8),
        (10**9, 1, 1, STAGE_TASKS_MAX),
    ],
)
def test_tasks_consist_of_whole_batches_and_are_not_too_many(rows, senders, task_rows, tasks):
    sizes = Divide("", None, batch_rows=32, task_rows=task_rows).list_task_sizes(rows, senders)
    assert (len(sizes), sum(sizes)) == (tasks, rows)
    assert not any(size % 32 for size in sizes[:-1])


def test_any_large_input_is_divided_and_consecutive_steps_share_their_tasks(numbers):
    unpacked = from_items([ROWS]).flat_map(range, parallel=True)
    for rows in (numbers, numbers.join(numbers, "n"), unpacked):
        result = rows.map(str, parallel=True).filter(len, parallel=True).collect(**INLINE)
        assert count_tasks(result).count(ROWS) == 1
        assert (len(result), count_tasks(result)[-1]) == (ROWS, 1)


def test_small_files_fill_batches_within_their_folder():
    names = [f"{folder}/{number:02}" for folder in ("in/a", "in/b") for number in range(20)]
    for path in map(Path, names):
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text("x")
    files = read("in", "files").map(dict)
    listed = files.map_batches(lambda b: [b["name"].to_pylist()], rows=64, parallel=True)
    assert list(listed.collect(**INLINE)) == [names[:20], names[20:]]


def test_written_parts_are_gathered_up_to_a_size(numbers, tmp_path, monkeypatch):
    def count_parts():
        numbers.filter(bool, parallel=True).write((tmp_path / "out").as_uri(), **INLINE)
        assert list(read("out").collect(**INLINE)["n"]) == list(range(ROWS))
        return len(list(Path("out").glob("part-*")))

    assert count_parts() == 1
    monkeypatch.setattr("peerdisco.dataset.execution.job_arguments.GATHERED_BYTES", 3000)
    assert 1 < count_parts() < ROWS


def test_values_cross_as_pickles():
    def refill(count):
        array = np.zeros(2, "float16")
        for array[0] in range(count):
            yield array

    doubled = from_items([3]).flat_map(refill).map(lambda a: f"{a.dtype} {a * 2}", parallel=True)
    assert list(doubled.collect(**INLINE)) == [f"float16 [{n}. 0.]" for n in (0, 2, 4)]
    generators = from_items([3]).map(refill)
    with pytest.raises(BadQuery, match="the step 'map refill' cannot be pickled"):
        generators.map(list, parallel=True).collect(**INLINE)


@pytest.mark.parametrize(
    ("file", "line", "row"), [("n.parquet", 0, 8), ("n.csv", 16, 0), ("n.jsonl", 8, 0)]
)
def test_bad_records_keep_their_place(file, line, row):
    def invert(row):
        return 1 / (row["n"] - 7)

    def invert_all(rows):
        return list(map(invert, rows))

    source = read(file)
    queries = [source.map(invert, parallel=True, task_rows=5)]
    if file != "n.jsonl":  # Inferring the types of JSON takes a stage, which loses the places.
        how = {"rows": 5, "format": "rows", "parallel": True}
        queries += [rows.map_batches(invert_all, **how) for rows in (source, source.map(dict))]
    for query in queries:
        (bad,) = query.collect(max_bad_records=1, **INLINE).jobs[0].bad_records()
        assert (bad.file, bad.line, bad.row) == (file, line, row)


def test_mistakes_get_hints(numbers):
    class Model:
        def __call__(self, batch):
            return batch

    class Sized(Model):
        def __init__(self, size=1):
            self.size = size

    with pytest.raises(TypeError, match=r"per_process\(Model"):
        numbers.map_batches(Model)
    with pytest.warns(UserWarning, match=r"per_process\(Sized"):
        numbers.map(Sized)
    for options, hint in (
        ({"parallel": 4}, "max_cores"),
        ({"task_rows": 4}, "only with parallel=True"),
        ({"parallel": True, "call_timeout": 0}, "above 0"),
        ({"parallel": True, "call_timeout": 1, "rate": "1/s"}, "call limits"),
    ):
        with pytest.raises((TypeError, ValueError), match=hint):
            numbers.map(dict, **options)


def test_a_model_is_not_loaded_without_rows(numbers):
    broken = per_process(sqlite3.connect, "no/such/folder")
    assert not numbers.filter("n < 0").map(broken, parallel=True).count(**INLINE)


@pytest.mark.parametrize("tasks", [1, 4])
def test_vectors_are_stacked_only_if_the_whole_column_has_one_length(tasks):
    def find_types(lengths):
        vectors = from_items(lengths, tasks=tasks).map(lambda n: {"v": np.ones(n, "float32")})
        assert vectors.collect(**INLINE).schema.types == [pa.list_(pa.float32())]
        kept = vectors.select("v").repartition(2)
        types = kept.map_batches(
            lambda b: [f"{b['v'].dtype} {b['v'].ndim}"], format="numpy", stack_vectors=True
        )
        return set(types.collect(**INLINE))

    assert find_types([3, 3, 3, 3]) == {"float32 2"}
    assert find_types([3, 3, 3, 2]) == {"object 1"}


@pytest.mark.parametrize("file", ["n.parquet", "n.jsonl"])
def test_vectors_that_sql_uses_stay_lists(file):
    rows = read(file).map(lambda row: {"v": np.ones(3), "w": np.ones(3), "tags": [row["n"]]})
    ranks = rows.filter("w <> [1.0]").map_batches(
        lambda b: [f"{b['v'].ndim} {b['w'].ndim}"], format="numpy", stack_vectors=True
    )
    assert set(ranks.collect(**INLINE)) == {"2 1"}


@pytest.mark.ci
def test_vectors_are_stacked_unless_the_option_forbids_it():
    vectors = from_items(range(4), tasks=1).map(lambda n: {"v": np.arange(3.0) + n})

    def add_up(rows=4, **options):
        sums = vectors.map_batches(
            lambda batch: {"sum": [batch["v"].sum()]}, rows=rows, format="numpy", **options
        )
        return sums.collect(**INLINE)

    assert list(add_up(stack_vectors=False)) == [{"sum": [6, 10, 14]}]
    assert list(add_up(stack_vectors=True)) == [{"sum": 30}]
    assert list(add_up(rows=2)) == [{"sum": 9}, {"sum": 21}]


def test_the_rank_of_a_column_follows_its_shapes_and_its_declared_type():
    def find_ranks(rows):
        return set(rows.map_batches(lambda b: [b["v"].ndim], format="numpy").collect(**INLINE))

    lengths = from_items([2, 3], tasks=2)
    assert find_ranks(lengths.map(lambda n: {"v": np.ones(n)})) == {1}
    assert find_ranks(lengths.map(lambda _: {"v": np.ones((2, 2))})) == {3}
    assert find_ranks(lengths.map_batches(lambda _: {"v": np.ones((1, 2))})) == {2}
    declared = {"v": pa.list_(pa.float64(), 2)}
    assert find_ranks(lengths.map(lambda _: {"v": np.ones(2)}, schema=declared)) == {2}


def test_groups_follow_the_choice_and_shared_rows_need_one_choice():
    vectors = from_items([1, 1]).map(lambda key: {"key": key, "v": np.ones(2)})
    flat, stacked = (
        vectors.group_by("key").map_groups(
            lambda b: [b["v"].ndim], format="numpy", stack_vectors=choice
        )
        for choice in (False, True)
    )
    assert (list(flat.collect(**INLINE)), list(stacked.collect(**INLINE))) == ([1], [2])
    with pytest.raises(BadQuery, match="same value"):
        flat.union(stacked).collect(**INLINE)


def test_files_can_be_read_exactly():
    Path("scan.nii.gz").write_bytes(gzip.compress(b"voxels"))
    with zipfile.ZipFile("one.zip", "w") as archive:
        archive.writestr("a.txt", "text\n")
    for name in ("scan.nii.gz", "one.zip"):
        (exact,) = read(name, "files", decompress=False).collect(**INLINE)
        (unpacked,) = read(name, "files").collect(**INLINE)
        assert exact["content"] == Path(name).read_bytes() != unpacked["content"]
    with pytest.raises(BadInput, match="for the format files"):
        read("n.csv", decompress=False)


@pytest.mark.parametrize("outage", [None, ConnectionResetError(), OSError("the store is down")])
def test_a_truncated_image_is_a_bad_record_but_an_interrupted_download_is_not(outage):
    images = pytest.importorskip("PIL.Image")

    class Download(io.BytesIO):
        def read(self, size=-1):
            data = super().read(size)
            if outage and not data:
                raise outage
            return data

    whole = io.BytesIO()
    images.effect_noise((96, 96), 60).save(whole, "JPEG")
    with pytest.raises(OSError) as raised:
        images.open(Download(whole.getvalue()[:1500])).load()
    assert is_fault_of_record(raised.value, ()) == (outage is None)
    assert is_transient(raised.value, ()) == (outage is not None)


@pytest.mark.parametrize("form", ["PCX", "TIFF", "PNG", "QOI"])
@pytest.mark.filterwarnings("ignore")
def test_every_truncated_image_file_is_a_bad_record(form):
    images = pytest.importorskip("PIL.Image")
    whole = io.BytesIO()
    images.effect_noise((8, 8), 60).convert("RGB" if form == "QOI" else "L").save(whole, form)
    errors = []
    for size in range(len(whole.getvalue())):
        Path("image").write_bytes(whole.getvalue()[:size])
        try:
            with images.open("image") as image:
                image.load()
        except Exception as error:
            errors.append(error)
    assert errors
    assert all(is_damaged_image(error) and not is_transient(error, ()) for error in errors)
    assert all(is_fault_of_record(error, ()) for error in errors)


def test_a_seek_to_a_damaged_offset_is_a_bad_record():
    images = pytest.importorskip("PIL.Image")
    images.new("L", (8, 8)).save("a.pcx")
    # Pillow seeks to the palette, 769 bytes before the end, which is now before the start.
    Path("a.pcx").write_bytes(Path("a.pcx").read_bytes()[:200])
    with pytest.raises(OSError) as raised:
        images.open("a.pcx")
    assert raised.value.errno == errno.EINVAL
    assert is_fault_of_record(raised.value, ())
    assert not is_transient(raised.value, ())


@pytest.mark.parametrize("form", ["TIFF", "GIF"])
def test_frames_that_pickling_drops_fail_the_query(form):
    images = pytest.importorskip("PIL.Image")

    def open_image(frames):
        first, *others = (images.new("L", (8, 8), 50 * n) for n in range(frames))
        first.save(file := io.BytesIO(), form, save_all=True, append_images=others)
        image = images.open(file)
        image.thumbnail((4, 4))
        return {"image": image}

    def apply(function, frames):
        opened = from_items(frames, tasks=1).map(open_image)
        results = opened.map(lambda row: function(row["image"]), parallel=True)
        return list(results.collect(max_bad_records=2, **INLINE))

    assert apply(lambda image: image.width, [1, 1]) == [4, 4]
    with pytest.raises(BadQuery, match="only its current frame"):
        apply(lambda image: image.width, [3, 3])
    with pytest.raises(AttributeError, match="open the image in this function"):
        apply(lambda image: image.seek(0), [1, 1])


def test_a_closed_image_is_a_mistake_of_the_program():
    images = pytest.importorskip("PIL.Image")
    images.effect_noise((8, 8), 60).save("a.png")
    with open("a.png", "rb") as file:
        image = images.open(file)
    with pytest.raises(ValueError, match="closed") as raised:
        image.load()
    assert not is_damaged_image(raised.value)


@pytest.mark.filterwarnings("ignore:.*bad record")
def test_an_opened_image_that_is_truncated_is_a_bad_record():
    images = pytest.importorskip("PIL.Image")
    Path("images").mkdir()
    images.effect_noise((64, 64), 50).save("images/good.jpg")
    Path("images/cut.jpg").write_bytes(Path("images/good.jpg").read_bytes()[:-500])
    opened = read("images", "files").map(lambda row: images.open(io.BytesIO(row["content"])))
    widths = opened.map(lambda image: image.width, parallel=True)
    rows = widths.collect(max_bad_records=1, **INLINE)
    assert list(rows) == [64]
    assert [bad.file for bad in rows.jobs[0].bad_records()] == ["images/cut.jpg"]


def test_later_batches_of_the_default_size_do_not_make_one_task(numbers):
    step = numbers.map(counted, parallel=True).map_batches(lambda batch: batch, parallel=True)
    rows = step.collect(**INLINE)
    assert list(rows["n"]) == list(range(ROWS))
    assert count_tasks(rows)[1] == ROWS
