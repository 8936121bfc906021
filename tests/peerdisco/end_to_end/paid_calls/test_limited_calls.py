"""Maps, datasets and commands whose calls have limits, as the server that they call sees them."""

import asyncio
import dataclasses
import datetime as dt
import gzip
import os
import re
import subprocess
import sys
import time
import urllib.request
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from types import SimpleNamespace

import aiohttp
import cloudpickle
import pytest

import peerdisco as pd
from peerdisco import BadJob, JobError, increment_counter, per_process
from tests import provider as providers

cloudpickle.register_pickle_by_value(sys.modules[__name__])


@pytest.fixture
def server():
    with providers.provider() as running:
        yield running


@pytest.fixture
def name(request):
    return request.node.originalname


class Asker:
    def __init__(self, url, seconds=0.0, closed=None):
        self.url, self.seconds, self.closed = url, seconds, closed
        self.session = aiohttp.ClientSession(raise_for_status=True)

    async def __call__(self, text):
        increment_counter("asked")
        async with self.session.get(f"{self.url}/{text}?s={self.seconds}") as response:
            return await response.text()

    async def aclose(self):
        await self.session.close()
        if self.closed:
            Path(self.closed, str(os.getpid())).write_text("closed")  # noqa: ASYNC240


def fetch(url, seconds, text):
    increment_counter("asked")
    with urllib.request.urlopen(f"{url}/{text}?s={seconds}") as response:
        return response.read().decode()


def texts(*span):
    return [f"t{number}" for number in range(*span)]


def upper(some):
    return [one.upper() for one in some]


def calls_of(job):
    job.exception()
    return [(one.made, one.remembered, one.failed) for one in job.status().calls]


@pytest.mark.parametrize("is_async", [True, False])
def test_the_concurrency_limit_applies_to_the_whole_job(cluster, server, is_async):
    ask = per_process(Asker, server.url, 0.4) if is_async else partial(fetch, server.url, 0.4)
    results = pd.map(ask, texts(100), concurrency=25, peer=cluster)
    assert upper(texts(100)) == list(results)
    assert 6 < server.most_in_flight <= 25
    assert [(100, 0, 0)] == calls_of(results.job)
    assert {"asked": 100} == results.job.counters()


@pytest.mark.ci
def test_sessions_are_closed(cluster, server, tmp_path, until):
    class Opener(Asker):
        def __init__(self, *arguments):
            super().__init__(*arguments)
            Path(self.closed, str(os.getpid())).write_text("open")

    list(pd.map(per_process(Opener, server.url, 0, str(tmp_path)), texts(12), peer=cluster))
    until(lambda: {one.read_text() for one in tmp_path.iterdir()} == {"closed"}, "closing")


@pytest.mark.ci
def test_slow_calls_hold_no_others_up_and_show_their_stack(cluster, tmp_path, until, request):
    request.addfinalizer((tmp_path / "go").touch)

    async def wait_for_the_others(number):
        (tmp_path / str(number)).touch()
        while number % 50 == 0 and not (tmp_path / "go").exists():  # noqa: ASYNC110
            await asyncio.sleep(0.05)
        return number

    results = pd.map(wait_for_the_others, range(500), concurrency=20, peer=cluster)
    until(lambda: len(list(tmp_path.iterdir())) == 500, "all calls have begun")
    until(lambda: results.job.status().calls[0].in_flight == 10, "the status says so")
    task = next(one.task for one in results.job.status().attempts)
    (stack,) = cluster.stacks(results.name, 0, task)
    assert re.search(r"\d+ calls? \(most recent", stack.text)
    assert "in wait_for_the_others" in stack.text
    (tmp_path / "go").touch()
    assert list(range(500)) == list(results)


@pytest.mark.parametrize("is_async", [True, False])
def test_each_call_fails_is_retried_and_times_out_by_itself(cluster, tmp_path, is_async):
    def behave(how):
        increment_counter(how)
        if how == "flaky" and not (tmp_path / how).exists():
            (tmp_path / how).touch()
            raise ConnectionError
        errors = {"bad": KeyError(how), "exits": SystemExit(3), "cancels": asyncio.CancelledError()}
        if how in errors:
            raise errors[how]
        return (one for one in how) if how == "unpicklable" else how

    async def awaited(how):
        await asyncio.sleep(600 * (how == "hangs"))
        return behave(how)

    def threaded(how):
        time.sleep(600 * (how == "hangs"))
        return behave(how)

    hows = ["fine", "bad", "flaky", "hangs", "exits", "cancels", "unpicklable", "last"]
    options = {"concurrency": 8, "timeout": 1.5, "retries": 1, "return_exceptions": True}
    results = pd.map(awaited if is_async else threaded, hows, peer=cluster, **options)
    errors = TimeoutError, SystemExit, asyncio.CancelledError, TypeError
    expected = ["fine", KeyError, "flaky", *errors, "last"]
    assert expected == [one if type(one) is str else type(one) for one in results]
    assert [(10, 0, 5)] == calls_of(results.job)
    assert dict.fromkeys({*hows} - {"hangs"}, 1) == results.job.counters()


@pytest.mark.ci
def test_a_retry_gets_its_arguments_as_they_were_sent(cluster, tmp_path):
    def ask(chat):
        chat.said.append("question")
        if not (tmp_path / "tried").exists():
            (tmp_path / "tried").touch()
            raise ConnectionError
        return chat.said

    chats = [SimpleNamespace(said=[])]
    assert [["question"]] == list(pd.map(ask, chats, retries=1, concurrency=2, peer=cluster))


@pytest.mark.slow
def test_an_async_def_that_blocks_has_its_results_stored_meanwhile(cluster, name):
    async def count_stored(number):
        time.sleep(0.2)  # noqa: ASYNC251
        return number == 14 and name in pd.connect().tags(prefix=name).names

    options = {"concurrency": 20, "max_cores": 1, "remember": name}
    assert pd.map(count_stored, range(15), peer=cluster, **options)[14]


def test_a_429_pauses_the_job_and_is_retried(cluster, server):
    server.refuse = lambda _: (429, {"Retry-After": "2"}) if len(server.calls) == 3 else None
    results = pd.map(per_process(Asker, server.url), texts(12), rate="10/s", peer=cluster)
    assert upper(texts(12)) == list(results)
    refused_at, refused = server.calls[2]
    assert {refused: 2} == {text: count for text, count in server.asked.items() if count > 1}
    assert max(at for at, text in server.calls if text == refused) >= refused_at + 2
    assert sum(refused_at < at < refused_at + 2 for at, _ in server.calls) < 9


def test_a_map_ends_at_its_cap_and_goes_on_with_a_higher_one(cluster, server):
    ask, job = per_process(Asker, server.url, 0.02), None
    for cap in (40, 70):
        results = pd.map(ask, texts(100), max_calls=cap, resume=job, peer=cluster)
        with pytest.raises(JobError, match=f"reached max_calls={cap}: .* higher max_calls"):
            list(results)
        assert cap == len(server.calls) == len(dict(results.finished()))
        job = results
    assert upper(texts(100)) == list(pd.map(ask, texts(100), max_calls=100, resume=job))
    assert Counter(texts(100)) == server.asked


def test_results_are_memoized(cluster, server, name, peerdisco, three):
    ask = per_process(Asker, server.url, 0.05)
    remembering = partial(pd.map, remember=name, peer=cluster, return_exceptions=True)
    server.refuse = lambda text: (404, {}) if text == "t7" else None
    first = remembering(ask, texts(8, 50) * 6 + texts(8), max_calls=50)
    assert upper(texts(8, 50) * 6 + texts(7)) == first[:-1]
    assert [(50, 210, 1)] == calls_of(first.job)
    server.refuse = lambda _: None
    second = remembering(ask, texts(60)[::-1])
    assert upper(texts(60)[::-1]) == list(second)
    assert Counter([*texts(60), "t7"]) == server.asked
    assert {"asked": 60} == second.job.counters()

    changed = per_process(Asker, server.url, 0.0)
    with pytest.raises(BadJob, match=r"a new name.*accept_remembered=True"):
        remembering(changed, texts(61))
    assert upper(texts(61)) == list(remembering(changed, texts(61), accept_remembered=True))
    assert upper(texts(62)) == list(remembering(changed, texts(62)))
    assert 63 == len(server.calls)
    stored = pd.result_iterator(f"tag://{name}", peer=cluster)
    assert sorted(zip(texts(62), upper(texts(62)), strict=True)) == sorted(stored)

    peerdisco("ddfs", "rm", name, peer=three[0].http)
    assert ["T0"] == list(remembering(ask, ["t0"]))
    assert 2 == server.asked["t0"]


@pytest.mark.slow
def test_a_backup_has_the_results(cluster, server, name, peerdisco, three, tmp_path):
    ask = partial(fetch, server.url, 0)
    list(pd.map(ask, texts(3), remember=name, peer=cluster))
    peerdisco("backup", str(tmp_path), name, peer=three[0].http)
    cluster.delete_tag(name, now=True)
    peerdisco("restore", str(tmp_path), peer=three[0].http)
    assert upper(texts(4)) == list(pd.map(ask, texts(4), remember=name, peer=cluster))
    assert 4 == len(server.calls)


def test_objects_are_arguments_and_results(cluster, name, tmp_path):
    @dataclasses.dataclass
    class Seen:
        what: object

    def see(what):
        with (tmp_path / "calls").open("a") as log:
            log.write(".")
        return Seen(what)

    items = [1, 1.0, True, "1", b"1", (1,), [1], {1}, dt.date(2026, 1, 1), Seen(1), Seen(2)]
    for _ in range(2):
        results = pd.map(see, items, remember=name, peer=cluster)
        assert [(Seen(one), type(one)) for one in items] == [(r, type(r.what)) for r in results]
    assert len(items) == len((tmp_path / "calls").read_text())


@pytest.mark.quick
def test_another_tag_is_left_alone(cluster, name):
    cluster.append(name, [[cluster.put_blob(b"mine").url]])
    with pytest.raises(BadJob, match="has other data"):
        pd.map(str, [1], remember=name, accept_remembered=True, peer=cluster)


@pytest.mark.slow
def test_results_outlast_a_killed_program_without_a_cluster(server, tmp_path, until):
    program = (
        "import peerdisco, urllib.request\n"
        f"ask = lambda n: urllib.request.urlopen(f'{server.url}/{{n}}?s=0').read()\n"
        "print(sum(map(int, peerdisco.map(ask, range(20), rate=RATE, remember='kept'))))"
    )
    variables = {
        "PEERDISCO": ":embedded:",
        "XDG_STATE_HOME": str(tmp_path),
        "TMPDIR": str(tmp_path),
    }
    variables = {**os.environ, **variables}

    def command(rate):
        return [sys.executable, "-c", program.replace("RATE", repr(rate))]

    with subprocess.Popen(command("2/s"), env=variables) as first:
        until(lambda: len(list(tmp_path.glob("*/kept/*.remembered"))) > 1, "results are stored")
        first.kill()
    assert b"190\n" == subprocess.check_output(command("1000/s"), env=variables)
    assert 1 == server.asked[server.calls[0][1]]


@pytest.mark.ci
def test_commands_are_remembered_unless_they_fail(peerdisco, three, name, tmp_path):
    options = ("map", "-k", "--remember", name, "--concurrency", "9", "--rate", "100/s")
    words = (f"echo {{}} >> {tmp_path}/log; echo {{}}; test {{}} != b", ":::", "a", "b", "c")
    for _ in range(2):
        assert "a\nb\nc\n" == peerdisco(*options, *words, peer=three[0].http, code=1).stdout
    assert ["a", "b", "b", "c"] == sorted((tmp_path / "log").read_text().split())
    shown = peerdisco("job", "show", "@", peer=three[0].http).stdout
    assert f"(9 at once, 100/s, remembered in {name}): 1 made, 2 remembered, 1 failed" in shown


class TestDatasets:
    @pytest.fixture
    def rows(self, cluster, tmp_path):
        pytest.importorskip("duckdb")
        (tmp_path / "a.csv").write_text("n,text\n" + "".join(f"{n},t{n}\n" for n in range(60)))
        return pd.read(tmp_path / "a.csv", peer=cluster)

    def test_steps_keep_order_and_a_later_fix_repeats_no_call(self, rows, server, name):
        ask = per_process(Asker, server.url, 0.01)

        async def is_even(row):
            await asyncio.sleep(row["n"] % 7 / 100)
            return row["n"] % 2 == 0

        async def twice(row):
            for _ in range(2):
                yield await ask(row["text"])

        answers = rows.filter(is_even).flat_map(twice, remember=name, concurrency=5)
        with pytest.raises(ZeroDivisionError):
            answers.map(lambda text: 1 // (text != "T58")).count()
        assert [one for one in texts(0, 60, 2) for _ in range(2)] == list(
            answers.map(str.lower).collect()
        )
        assert Counter(texts(0, 60, 2) * 2) == server.asked
        shown = pd.read(f"tag://{name}", peer=rows._peer).sort("argument.n").take(1)
        assert [{"argument": {"n": 0, "text": "t0"}, "result": ["T0", "T0"]}] == shown

    @pytest.mark.quick
    def test_a_bad_record_has_its_own_line(self, rows):
        async def check(row):
            await asyncio.sleep(0.01)
            return {"x": 1 // (row["n"] - 10), "n": row["n"]}

        checked = rows.map(check).map(lambda row: 1 // (row["n"] - 20)).collect(max_bad_records=2)
        assert 58 == len(list(checked))
        assert [12, 22] == [one.line for one in checked.jobs[0].bad_records()]

    @pytest.mark.ci
    def test_take_limits_calls_and_max_calls_holds(self, rows, server):
        ask = partial(fetch, server.url, 0)
        answers = rows.map(lambda row: ask(row["text"]), max_calls=20, concurrency=10)
        assert upper(texts(3)) == answers.take(3)
        assert 3 == len(server.calls)
        server.calls.clear()
        with pytest.raises(pd.BadQuery, match="for every row"):
            _ = answers.columns
        with pytest.raises(JobError, match="reached max_calls=20"):
            answers.count()
        assert 20 == len(server.calls)
        assert 60 == rows.map(lambda row: ask(row["text"]), concurrency=10).count(runner="inline")

    @pytest.mark.quick
    @pytest.mark.parametrize(
        "form",
        ["csv", *(pytest.param(one, marks=pytest.mark.slow) for one in ("gz", "parquet", "items"))],
    )
    def test_the_time_left_follows_from_the_source(self, rows, cluster, tmp_path, form, until):
        if form == "gz":
            (tmp_path / "a.csv.gz").write_bytes(gzip.compress((tmp_path / "a.csv").read_bytes()))
            rows = pd.read(tmp_path / "a.csv.gz", peer=cluster)
        elif form == "parquet":
            rows.write(tmp_path / "a.parquet")
            rows = pd.read(tmp_path / "a.parquet", peer=cluster)
        elif form == "items":
            rows = pd.from_items([{"n": n} for n in range(60)], peer=cluster)
        seen = {}

        def has_estimate():
            for job in cluster.jobs(prefix=f"left-{form}@").jobs:
                seen.update((job.name, one) for one in cluster.job(job.name).calls if one.left_s)
            return seen

        with ThreadPoolExecutor() as pool:
            slow = rows.select("n").map(repr, rate="5/s")
            pool.submit(slow.count, name=f"left-{form}")
            until(has_estimate, "the time left is known")
            job, calls = seen.popitem()
            pd.Job(job, cluster).kill()
        assert calls.left_s * calls.rate == pytest.approx(60 - calls.made, rel=0.5)

    def test_limit_skips_calls_unless_all_rows_are_needed(self, cluster, server):
        ask = partial(fetch, server.url, 0)
        items = pd.from_items([{"text": one} for one in texts(30)], tasks=3, peer=cluster)
        answers = items.map(lambda row: {"said": ask(row["text"])}, concurrency=10).select("said")
        assert [{"said": "T1"}, {"said": "T2"}] == list(answers.limit(2, 1).collect())
        assert Counter(texts(3)) == server.asked
        server.calls.clear()
        renamed = answers.with_columns(n="1").rename(word="said").drop("n").limit(1)
        assert [{"word": "T0"}] == list(renamed.collect())
        assert Counter(texts(1)) == server.asked
        assert 2 == renamed.explain().count("limit 1")
        server.calls.clear()
        assert 32 == answers.limit(2).union(answers).count()
        assert Counter(texts(30)) == server.asked

    def test_a_function_may_return_one_object_again_and_again(self, rows):
        def fill(row, same={}):  # noqa: B006
            same.update(n=row["n"], m=0)
            return same

        assert [*range(60)] == [one["n"] for one in rows.map(fill, rate="9999/s").collect()]

    @pytest.mark.ci
    @pytest.mark.slow
    def test_results_do_not_pile_up_behind_a_slow_call(self, rows, tmp_path):
        async def large(row):
            (tmp_path / f"{row['n']}.begun").touch()
            await asyncio.sleep(1.5 if row["n"] == 0 else 0)
            return "x" * (8 << 20) if row["n"] else "x" * len(os.listdir(tmp_path))

        begun_meanwhile, *others = rows.map(large, concurrency=2).map(len).collect()
        assert (begun_meanwhile < 15, len(others)) == (True, 59)

    @pytest.mark.slow
    def test_late_csv_type_widening_repeats_no_call(self, cluster, tmp_path):
        pytest.importorskip("duckdb")
        lines = "".join(f"{n},{'x' * 50}\n" for n in range(40_000))
        (tmp_path / "late.csv").write_text(f"n,text\n{lines}0.5,x\n")
        rows = pd.read(tmp_path / "late.csv", peer=cluster).filter("n < 50")
        assert "int64" == rows.schema.field("n").type
        found = rows.map(lambda row: repr(row["n"]), max_calls=51).collect()
        assert [*map(repr, map(float, range(50))), "0.5"] == list(found)

    @pytest.mark.ci
    @pytest.mark.slow
    def test_a_call_that_never_succeeds_does_not_repeat_the_others(self, rows, server):
        server.refuse = lambda text: (500, {}) if text == "t59" else None
        ask = partial(fetch, server.url, 0)
        with pytest.raises(Exception, match="500"):
            rows.map(lambda row: ask(row["text"]), concurrency=10).count(retries=1)
        assert Counter([*texts(60), "t59"]) == server.asked

    @pytest.mark.ci
    def test_a_call_that_cancels_all_tasks_fails_the_query(self, rows):
        async def tidy_up(row):
            for task in asyncio.all_tasks() - {asyncio.current_task()} if row["n"] == 30 else ():
                task.cancel()

        with pytest.raises(Exception, match="has cancelled other tasks"):
            rows.map(tidy_up, concurrency=1).count()

    @pytest.mark.ci
    def test_a_filter_that_is_not_awaited_is_an_error(self, rows):
        with pytest.raises(pd.BadQuery, match="pass concurrency="):
            rows.filter(lambda _: asyncio.sleep(0, False)).count()
        assert 0 == rows.filter(lambda _: asyncio.sleep(0, False), concurrency=9).count()

    @pytest.mark.quick
    def test_only_the_tag_of_remember_is_read_as_results(self, rows, cluster, name, tmp_path):
        answer = dataclasses.make_dataclass("Answer", ["text"])
        list(pd.map(lambda n, text: answer(n * text), [2], ["a"], remember=name, peer=cluster))
        row = {"argument": 2, "argument2": "a", "result": {"text": "aa"}}
        assert [row] == list(pd.read(f"tag://{name}", peer=cluster).collect())
        (tmp_path / "a.remembered").write_bytes(b"anything")
        with pytest.raises(pd.BadInput, match="do not tell one format"):
            pd.read(tmp_path / "a.remembered", peer=cluster)

    @pytest.mark.quick
    def test_the_results_are_not_overwritten(self, rows, name):
        with pytest.raises(BadJob, match="would replace the remembered results"):
            rows.map(repr, remember=name).write(f"tag://{name}")
