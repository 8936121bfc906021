"""Slow functions on real nodes: parallel steps, their crashes, and the hint to declare them."""

import faulthandler
import json
import os
import random
import resource
import signal
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

pytest.importorskip("duckdb")

from msgspec.structs import replace

from peerdisco import JobError, from_items, increment_counter, per_process, read
from peerdisco.client.jobs.progress import Lines
from peerdisco.functions import Task
from peerdisco_common.rest.jobs import JobState
from peerdisco_webui.present import tally
from tests.peerdisco.end_to_end.conftest import forked_daemons, wait_until

ROWS = 50
ALL = list(range(ROWS))
GOOD = [n for n in ALL if n != 40]


@pytest.fixture
def path(tmp_path):
    path = tmp_path / "numbers.csv"
    path.write_text("n\n" + "".join(f"{n}\n" for n in ALL))
    return path


@pytest.fixture
def numbers(cluster, path):
    return read(path, schema={"n": int}, peer=cluster)


def note(log, value):
    with log.open("a") as file:
        file.write(f"{value}\n")


def noted(log):
    return sorted(map(int, log.read_text().split())) if log.exists() else []


def end_process(number=signal.SIGSEGV):
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    faulthandler.disable()
    os.kill(os.getpid(), number)


def crash(row):
    increment_counter("calls")
    return end_process() if row["n"] == 40 else row


def crash_late(row):
    yield row
    crash(row)


def crash_batch(rows):
    return list(map(crash, rows))


def hang(row):
    return sum(range(10**15)) if row["n"] == 40 else crash(row)  # It keeps the interpreter's lock.


@pytest.mark.ci
def test_a_model_is_loaded_once_in_each_process_that_calls_it(numbers, tmp_path, capsys):
    class Model:
        def __init__(self):
            note(tmp_path / "loads", os.getpid())

        def __call__(self, row):
            wait_until(lambda: len(noted(tmp_path / "loads")) > 1, "a second process")
            return {**row, "process": os.getpid()}

    rows = numbers.map(per_process(Model), parallel=True).collect(backups=False)
    assert list(rows["n"]) == ALL
    assert noted(tmp_path / "loads") == sorted(set(rows["process"]))
    stages = rows.jobs[0].status().stages
    assert [stage.done for stage in stages] == [1, ROWS, 1]
    assert "50 of 50 rows, " in tally(stages[1])
    halfway = replace(stages[1], running=1, rows_done=20, rows_per_s=2.0)
    Lines().update(replace(rows.jobs[0].status(), state=JobState.ACTIVE, stages=(halfway,)))
    assert "20 of 50 rows, 2.0/s, 15 s left" in capsys.readouterr().err


@pytest.mark.ci
def test_an_undeclared_function_keeps_the_files_of_its_task(numbers):
    def is_new(row):
        time.sleep(0.04)
        Path("seen").mkdir(exist_ok=True)
        known = os.listdir("seen")
        Path("seen", str(row["n"] % 10)).touch()
        return str(row["n"] % 10) not in known

    assert numbers.filter(is_new).count(scratch_files=True) == 10


def test_call_limits_bind_across_the_small_tasks(numbers, tmp_path):
    def ask(row):
        note(tmp_path / "calls", row["n"])
        return row

    how = {"parallel": True, "remember": "slow-rows", "concurrency": 4}
    with pytest.raises(JobError, match="max_calls"):
        numbers.map(ask, max_calls=20, **how).collect()
    assert 0 < len(noted(tmp_path / "calls")) <= 20
    assert list(numbers.map(ask, **how).collect()["n"]) == ALL
    assert noted(tmp_path / "calls") == ALL


STEPS = {
    "row": lambda rows, **how: rows.map(dict, **how).map(crash, **how),
    "generator": lambda rows, **how: rows.flat_map(crash_late, **how).map(dict, **how),
    "batch": lambda rows, **how: rows.map_batches(crash_batch, rows=7, format="rows", **how),
    "hang": lambda rows, **how: rows.filter(hang, call_timeout=1, **how),
}


@pytest.mark.ci("batch", "hang")
@pytest.mark.parametrize("name", STEPS)
def test_only_the_row_that_ends_its_process_is_skipped(numbers, path, name):
    query = STEPS[name](numbers, parallel=True, task_rows=25)
    rows = query.collect(max_bad_records=1, retries=0)
    assert list(rows["n"]) == GOOD
    assert rows.jobs[0].counters() == {"calls": len(GOOD)}
    (bad,) = rows.jobs[0].bad_records()
    assert (bad.file, bad.line) == (str(path), 42)
    assert ("call_timeout" if name == "hang" else "SIGSEGV") in bad.error


@pytest.mark.parametrize(
    ("name", "parallel", "message"),
    [
        ("row", None, r"'map crash' was at row 41 of .*numbers.csv"),
        ("generator", None, r"'flat_map crash_late' was at row 41 of .*numbers.csv"),
        ("row", True, r"'map crash' was at line 42 of .*numbers.csv \(n=40\)"),
        ("batch", True, r"a batch of 7 rows that begins at line 37 of .*numbers.csv"),
        ("hang", True, r"call_timeout while .* line 42 of .*An outage"),
    ],
)
def test_an_error_names_the_call_in_progress(numbers, name, parallel, message):
    with pytest.raises(JobError, match=message):
        STEPS[name](numbers, parallel=parallel).collect(retries=0)


@pytest.mark.parametrize("retries", [0, 1])
def test_an_error_names_the_row_of_a_very_quick_function(cluster, retries):
    rows = from_items([20_000], peer=cluster).flat_map(range)
    assert list(rows.map(abs).collect(retries=retries)) == list(range(20_000))
    with pytest.raises(JobError, match="'map <lambda>' was at row 15,001 "):
        rows.map(lambda n: n != 15_000 or end_process()).count(retries=retries)


def test_a_task_that_times_out_names_its_row_and_skips_nothing(numbers):
    with pytest.raises(JobError, match=r"time limit of 3 s while .*line 42 of"):
        numbers.map(hang, parallel=True).collect(timeout=3, retries=0, max_bad_records=5)


@pytest.mark.ci
def test_neither_one_crash_nor_sigkill_makes_a_bad_record(numbers, tmp_path):
    def end_at_first(row):
        log = tmp_path / str(row["n"])
        note(log, 0)
        if row["n"] == 10 and len(noted(log)) == 1:
            end_process()
        if row["n"] == 40 and len(noted(log)) <= 2:
            end_process(signal.SIGKILL)
        return row

    rows = numbers.map(end_at_first, parallel=True, task_rows=25).collect(max_bad_records=5)
    assert list(rows["n"]) == ALL


@pytest.mark.ci
def test_resume_and_cache_reuse_the_small_tasks(cluster, tmp_path):
    def add_folder(name, numbers):
        (tmp_path / "in" / name).mkdir(parents=True)
        for number in numbers:
            (tmp_path / "in" / name / str(number)).write_text(str(number))

    def parse(row):
        note(tmp_path / "calls", number := int(row["content"]))
        return number if number != 29 or (tmp_path / "fixed").exists() else 1 // 0

    def run(**options):
        (tmp_path / "calls").write_text("")
        files = read(tmp_path / "in", "files", peer=cluster)
        return list(files.map(parse, parallel=True).collect(max_cores=1, backups=False, **options))

    add_folder("b", range(20, 30))
    with pytest.raises(ZeroDivisionError) as raised:
        run(retries=0)
    finished = set(noted(tmp_path / "calls")) - {29}
    (tmp_path / "fixed").touch()
    assert run(resume=raised.value.__cause__.job) == list(range(20, 30))
    assert finished.isdisjoint(noted(tmp_path / "calls"))
    run(cache="v1")
    add_folder("a", [18, 19])
    assert run(cache="v1") == list(range(18, 30))
    assert noted(tmp_path / "calls") == [18, 19]


@pytest.mark.ci
def test_cached_batches_outlast_a_new_bad_record_but_not_a_new_type(cluster, tmp_path):
    def add_and_run(folder, text):
        (tmp_path / folder).mkdir()
        (tmp_path / folder / "file").write_text(text)
        parsed = read(tmp_path, "text", peer=cluster).map(json.loads)
        shown = parsed.map_batches(lambda rows: list(map(repr, rows)), format="rows", parallel=True)
        rows = shown.collect(cache=True, max_bad_records=1)
        return list(rows), rows.jobs[0].status().stages[1].reused

    assert add_and_run("a", "1") == (["1"], 0)
    assert add_and_run("b", "2\nbad") == (["1", "2"], 1)
    assert add_and_run("c", "2.5") == (["1.0", "2.0", "2.5"], 0)


@pytest.mark.slow
def test_rows_survive_the_loss_of_the_node_that_divided_them(path, tmp_path):
    def shuffle(batch):
        (tmp_path / "divider").write_text(Task.host)
        return batch.take(random.sample(range(len(batch)), len(batch)))

    with forked_daemons(tmp_path / "nodes", 3, ("--slots", "1")) as nodes:
        pids = {node.name: node.pid for node in nodes}

        def kill_once(row):
            note(tmp_path / "calls", row["n"])
            if len(noted(tmp_path / "calls")) > 30 and not (tmp_path / "killed").exists():
                (tmp_path / "killed").touch()
                os.kill(pids[(tmp_path / "divider").read_text()], signal.SIGKILL)
            return row

        numbers = read(path, peer=",".join(node.http for node in nodes))
        rows = numbers.map_batches(shuffle).map(kill_once, parallel=True).collect()
        assert sorted(rows["n"]) == ALL


@pytest.mark.slow
def test_only_an_undeclared_slow_step_causes_a_warning(numbers, capsys):
    def undeclared(row):
        time.sleep(0.3)
        return row

    def serial(row):
        return undeclared(row)

    steps = numbers.map(dict).map(undeclared).map(serial, parallel=False).map(dict)
    events = steps.collect(backups=False).jobs[0].events()
    assert sum("idle" in text for _, (_, _, text) in events) == 1
    warning, *others = (line for line in capsys.readouterr().err.splitlines() if "idle" in line)
    assert not others
    assert "'map undeclared'" in warning
    assert "parallel=True" in warning


def test_repartition_gives_that_many_tasks_however_few_the_bytes(numbers):
    rows = numbers.repartition(5).collect()
    assert sorted(row["n"] for row in rows) == ALL
    assert [stage.done for stage in rows.jobs[0].status().stages] == [1, 5]


@pytest.mark.ci
def test_the_error_of_a_crash_shows_no_credentials(cluster):
    rows = from_items(
        [{"api_key": "hidden", "url": f"https://ann:{'hidden' * 20}@host/"}], peer=cluster
    )
    with pytest.raises(JobError, match="api_key=") as raised:
        rows.map(lambda _: end_process(), parallel=True).collect(retries=0)
    assert "hidden" not in str(raised.value)


@pytest.mark.ci
@pytest.mark.filterwarnings("ignore:.*bad record")
def test_the_other_rows_of_a_crashed_batch_share_calls_again(numbers):
    def measure(batch):
        if 40 in batch["n"]:
            end_process()
        return {"n": batch["n"], "size": [len(batch["n"])] * len(batch["n"])}

    step = numbers.map_batches(measure, rows=ROWS, format="numpy", parallel=True)
    rows = step.collect(max_bad_records=1)
    assert list(rows["n"]) == GOOD
    assert list(rows["size"]).count(1) <= 1


@pytest.mark.ci
def test_a_slow_first_call_is_no_bad_record(cluster):
    class Model:
        delay_s = 1.5

        def __call__(self, row):
            time.sleep(self.delay_s)
            self.delay_s = 0
            return row

    step = from_items([1], peer=cluster).map(per_process(Model), parallel=True, call_timeout=1)
    assert list(step.collect(max_bad_records=1)) == [1]


class SlowModel:
    def __init__(self, load_s=0, warm_up_s=0):
        time.sleep(load_s)
        self.delay_s = warm_up_s

    def __call__(self, row):
        time.sleep(self.delay_s)
        self.delay_s = 0
        return row


def call_in_thread(model, row):
    with ThreadPoolExecutor(1) as pool:
        return pool.submit(model, row).result()


@pytest.mark.ci("lambda")
@pytest.mark.parametrize("way", ["lambda", "thread", "generator"])
def test_loading_a_model_is_no_part_of_a_call(cluster, way):
    model = per_process(SlowModel, load_s=2, warm_up_s=0.4)
    function = {
        "lambda": lambda n: [n and model(n)],
        "thread": lambda n: [n and call_in_thread(model, n)],
        "generator": lambda n: (n and model(n) for _ in range(1)),
    }[way]
    rows = from_items([0, 1], tasks=1, peer=cluster)
    step = rows.flat_map(function, parallel=True, task_rows=2, call_timeout=0.3)
    assert list(step.collect(max_bad_records=2)) == [0, 1]


def test_a_call_still_times_out_after_it_has_built_a_model(cluster):
    model = per_process(SlowModel, warm_up_s=60)
    step = from_items([0, 1], peer=cluster).map(
        lambda n: n and model(n), parallel=True, call_timeout=0.3
    )
    assert list(step.collect(max_bad_records=1)) == [0]


def test_a_model_that_crashes_while_it_loads_makes_no_bad_record(cluster):
    model = per_process(lambda: end_process())
    step = from_items([1], peer=cluster).map(lambda n: model(n), parallel=True)
    with pytest.raises(JobError, match="SIGSEGV"):
        step.collect(max_bad_records=1, retries=0)


def test_two_steps_of_one_class_each_have_a_first_call(cluster):
    rows = from_items([1], peer=cluster)
    for warm_up_s in (0.7, 0.8):
        rows = rows.map(per_process(SlowModel, 0, warm_up_s), parallel=True, call_timeout=0.5)
    assert list(rows.collect(max_bad_records=1)) == [1]


@pytest.mark.ci("map")
@pytest.mark.parametrize("method", ["map", "flat_map"])
def test_a_step_without_a_successful_call_fails_before_it_writes(cluster, method):
    def wait(_):
        time.sleep(60)

    def wait_lazily(row):
        yield row
        wait(row)

    from_items([7], peer=cluster).write("tag://scores")
    rows = from_items([1], peer=cluster).map(int, parallel=True, call_timeout=60)
    function = wait if method == "map" else wait_lazily
    step = getattr(rows, method)(function, parallel=True, call_timeout=0.05)
    with pytest.raises(JobError, match=f"no call of the step '{method} wait.*call_timeout"):
        step.write("tag://scores", max_bad_records=5)
    assert read("tag://scores", peer=cluster).count() == 1


def test_a_join_does_not_hide_why_its_side_is_empty(cluster):
    rows = from_items([1], peer=cluster)
    empty = rows.map(lambda _: time.sleep(60), parallel=True, call_timeout=0.05)
    with pytest.raises(JobError, match="no call of the step"):
        rows.join(empty, "value", how="left").collect(max_bad_records=5)


@pytest.mark.ci("cache")
@pytest.mark.parametrize("reuse", ["cache", "resume"])
def test_a_row_that_timed_out_is_tried_again(cluster, tmp_path, reuse):
    def look_up(n):
        note(tmp_path / "calls", n)
        if n == 2 and not (tmp_path / "recovered").exists():
            time.sleep(60)
        return n

    def finish(n):
        if not (tmp_path / "recovered").exists():
            raise ImportError("the job fails after the lookups")
        return n

    def run(**options):
        (tmp_path / "calls").write_text("")
        rows = from_items([1, 2], peer=cluster).map(look_up, parallel=True, call_timeout=0.2)
        rows = rows if reuse == "cache" else rows.map(finish)
        return list(rows.collect(max_bad_records=1, backups=False, **options))

    if reuse == "cache":
        options = {"cache": "v1"}
        assert run(**options) == [1]
        assert run(**options) == [1]  # The only successful call is in a reused task.
    else:
        with pytest.raises(ImportError) as raised:
            run()
        options = {"resume": raised.value.__cause__.job}
    (tmp_path / "recovered").touch()
    assert run(**options) == [1, 2]
    assert noted(tmp_path / "calls") == [2]


@pytest.mark.parametrize(("limit", "expected"), [(2, [1, 2, 3, 4]), (3, [1])])
def test_the_advice_after_too_many_bad_records_works(cluster, limit, expected):
    prices = from_items(["1", "2 EUR", "3 EUR", "4 EUR"], peer=cluster)
    with pytest.raises(JobError, match="Fix the cause of the bad records, or raise") as raised:
        prices.map(int, parallel=True).collect(max_bad_records=2)
    fixed = prices.map(lambda price: int(price.split()[0]), parallel=True)
    assert list(fixed.collect(max_bad_records=limit, resume=raised.value.job)) == expected
