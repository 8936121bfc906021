"""Parallel steps on a real node that believes it has a GPU: they overlap, and change no result."""

import os
from pathlib import Path

import pytest

pytest.importorskip("duckdb")

import pyarrow as pa
from pyarrow import parquet

from peerdisco import Job, from_items, increment_counter, per_process, read
from peerdisco.functions.task import get, put
from tests.peerdisco.end_to_end.conftest import forked_daemons, wait_until

ROWS = 24
ALL = list(range(ROWS))
LAST = ROWS - 1
TYPED = {"parallel": True, "format": "rows", "rows": 1}
"""Only a batch function receives its rows with the inferred types."""
ON_GPU = TYPED | {"gpus": 1}


def start_node(root, slots):
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("CUDA_VISIBLE_DEVICES", "0")
        with forked_daemons(root, 1, ("--slots", str(slots))) as (node,):
            yield node.http


@pytest.fixture(scope="module")
def peer(tmp_path_factory):
    yield from start_node(tmp_path_factory.mktemp("node"), 3)


@pytest.fixture
def small_peer(tmp_path):
    yield from start_node(tmp_path / "node", 1)


@pytest.fixture
def numbers(peer):
    return from_items({"n": ALL}, peer=peer)


class Log:
    """A list of numbers to which any process can add."""

    def __init__(self, path):
        self._path = path

    def add(self, number):
        with self._path.open("a") as file:
            file.write(f"{number}\n")

    def read(self):
        return sorted(map(int, self._path.read_text().split())) if self._path.exists() else []


@pytest.fixture
def calls(tmp_path):
    return Log(tmp_path / "calls")


@pytest.fixture
def loads(tmp_path):
    return Log(tmp_path / "loads")


@pytest.fixture
def model(calls, loads):
    class Model:
        def __init__(self):
            loads.add(os.getpid())

        def __call__(self, rows):
            calls.add(rows[0]["n"])
            return rows

    return per_process(Model)


def decode_with(calls, usual, last):
    """Return a step whose last row has other columns, and waits until the next step has begun."""

    def decode(row):
        if row["n"] == LAST:
            wait_until(calls.read, "a call of the next step")
        return row | (last if row["n"] == LAST else usual)

    return decode


@pytest.mark.ci
def test_the_model_loads_once_before_the_first_row_and_works_before_the_last(
    numbers, model, calls, loads
):
    def decode(row):
        wait_until(loads.read, "the model")
        return decode_with(calls, {}, {})(row)

    rows = numbers.map(decode, parallel=True).map_batches(model, **ON_GPU).collect()
    assert list(rows["n"]) == calls.read() == ALL
    assert len(loads.read()) == 1


@pytest.mark.ci
def test_a_narrower_type_repeats_at_most_one_task(numbers, model, calls):
    decoded = numbers.map(decode_with(calls, {"x": 0.5}, {"x": None}), parallel=True)
    assert list(decoded.map_batches(model, **ON_GPU).collect()["x"]) == [0.5] * LAST + [None]
    assert calls.read() == ALL


@pytest.mark.ci("shown")
@pytest.mark.parametrize("kind", ["shown", "error", "bad records"])
def test_only_calls_with_the_final_types_count(numbers, calls, kind, capsys):
    def show(rows):
        (row,) = rows
        calls.add(row["n"])
        increment_counter("calls")
        return [repr((row["x"], row.get("late") if kind == "shown" else row["late"]))]

    decoded = numbers.map(decode_with(calls, {"x": 1}, {"x": 2.5, "late": "a"}), parallel=True)
    options = {"max_bad_records": 1} if kind == "bad records" else {}
    rows = decoded.map_batches(show, **ON_GPU).collect(**options)
    assert list(rows) == ["(1.0, None)"] * LAST + ["(2.5, 'a')"]
    (job,) = rows.jobs
    assert (job.counters(), list(job.bad_records())) == ({"calls": ROWS}, [])
    assert not any(stage.failed for stage in job.status().stages)
    assert "arning" not in capsys.readouterr().err


@pytest.mark.ci
def test_the_types_of_a_discarded_call_leave_no_trace(numbers, model, calls):
    def describe(rows):
        return [{"n": row["n"], "y": row["n"] if "late" in row else "text"} for row in rows]

    decoded = numbers.map(decode_with(calls, {}, {"late": 1}), parallel=True)
    rows = decoded.map_batches(describe, **TYPED).map_batches(model, **ON_GPU).collect()
    assert list(rows["y"]) == ALL


@pytest.mark.ci
def test_a_real_error_fails_the_job_and_resume_repeats_no_finished_call(numbers, calls, tmp_path):
    def infer(rows):
        if rows[0]["n"] == 10 and not (tmp_path / "fixed").exists():
            raise ZeroDivisionError
        calls.add(rows[0]["n"])
        return rows

    query = numbers.map(dict, parallel=True).map_batches(infer, **ON_GPU)
    with pytest.raises(ZeroDivisionError) as raised:
        query.collect()
    (tmp_path / "fixed").touch()
    assert list(query.collect(resume=raised.value.__cause__.job)["n"]) == ALL
    assert calls.read()[:10] == ALL[:10]


def test_a_step_sees_what_any_task_of_the_step_before_has_put(numbers, calls):
    def decode(row):
        if decode_with(calls, {}, {})(row)["n"] == LAST:
            put("note", b"late")
        return row

    def infer(rows):
        calls.add(rows[0]["n"])
        return [{"note": get("note") or b"missing"}]

    rows = numbers.map(decode, parallel=True).map_batches(infer, **ON_GPU).collect()
    assert set(rows["note"]) == {b"late"}


@pytest.mark.ci
def test_two_steps_on_one_gpu_load_their_models_once_each(numbers, model, loads):
    assert (
        list(numbers.map_batches(model, **ON_GPU).map_batches(model, **ON_GPU).collect()["n"])
        == ALL
    )
    assert len(loads.read()) == 2


def test_one_slot_is_enough_and_keeps_every_model(small_peer, model, loads, tmp_path):
    for n in range(4):
        (tmp_path / "in" / str(n)).mkdir(parents=True)
        parquet.write_table(pa.table({"n": ALL[6 * n : 6 * n + 6]}), tmp_path / f"in/{n}/a.parquet")
    rows = read(tmp_path / "in", peer=small_peer).map_batches(model, **TYPED)
    rows = rows.map_batches(model, **TYPED).map_batches(model, **ON_GPU)
    assert list(rows.collect(split_size=1 << 20)["n"]) == ALL
    assert len(loads.read()) == 3


def test_a_gpu_task_has_several_whole_batches_with_and_without_a_cache(peer):
    def measure(batch):
        return {"first": batch["n"][:1], "rows": [len(batch["n"])]}

    how = {"format": "numpy", "rows": 2, "parallel": True}
    decoded = from_items({"n": list(range(385))}, peer=peer).map_batches(dict, **how)
    expected = [{"first": n, "rows": 2 - (n == 384)} for n in range(0, 385, 2)]
    for options in ({}, {"cache": True}):
        rows = decoded.map_batches(measure, gpus=1, **how).collect(**options)
        assert list(rows) == expected
        assert rows.jobs[0].status().stages[2].done < len(expected) / 3


def test_a_task_that_has_gathered_batches_can_be_debugged(peer, calls, tmp_path):
    def infer(rows):
        calls.add(rows[0])
        return [1 // (rows[0] - 100)]

    with pytest.raises(ZeroDivisionError) as raised:
        from_items(list(range(128)), peer=peer).map_batches(infer, **ON_GPU).collect()
    error = raised.value.__cause__
    (tmp_path / "calls").unlink()
    with pytest.raises(Exception, match="by zero"):
        Job(error.job, peer).debug(trusted=True)
    assert calls.read() == [100]


def test_a_step_without_rows_ignores_a_model_that_cannot_load(numbers):
    broken = per_process(Path("missing").read_text)
    assert numbers.filter("n < 0").map_batches(broken, schema={"n": int}, **ON_GPU).count() == 0


class RemembersItsStart:
    def __init__(self):
        self._note = get("note")
        self._columns = None

    def __call__(self, rows):
        self._columns = self._columns or " ".join(rows[0])
        return [{"seen": f"{self._columns}, {self._note}"}]


@pytest.mark.ci
@pytest.mark.parametrize("options", [TYPED, ON_GPU])
@pytest.mark.parametrize(("change", "seen"), [("column", "n late, None"), ("note", "n, b'late'")])
def test_a_model_forgets_what_it_has_seen_too_early(numbers, calls, options, change, seen):
    def decode(row):
        if row["n"] == LAST:
            wait_until(calls.read, "a call of the next step")
            if change == "column":
                return row | {"late": 1}
            put("note", b"late")
        return row

    def call(rows):
        calls.add(rows[0]["n"])
        return model(rows)

    model = per_process(RemembersItsStart)
    rows = numbers.map(decode, parallel=True).map_batches(call, **options).collect()
    assert [row["seen"] for row in rows] == [seen] * ROWS
