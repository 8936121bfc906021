"""Paid calls in batches, and against a server that fails."""

import asyncio
import resource
import sys
import threading
import urllib.request
from collections import Counter
from functools import partial
from urllib.error import HTTPError

import cloudpickle
import pytest

import peerdisco as pd
from tests import provider as providers

cloudpickle.register_pickle_by_value(sys.modules[__name__])


@pytest.fixture
def server():
    with providers.provider() as running:
        yield running


@pytest.fixture
def rows(cluster):
    pytest.importorskip("duckdb")
    return pd.from_items([{"n": n} for n in range(60)], tasks=2, peer=cluster)


def fetch(url, text):
    with urllib.request.urlopen(f"{url}/{text}?s=0") as response:
        return response.read().decode()


def fetch_row(url, row):
    return int(fetch(url, row["n"]))


def fetch_all(url, numbers):
    return [int(text) for text in fetch(url, ",".join(map(str, numbers))).split(",")]


@pytest.mark.parametrize("concurrency", [None, 4])
def test_a_map_calls_by_batch_and_remembers_by_item(cluster, server, concurrency):
    options = {"remember": f"batches-{concurrency}", "concurrency": concurrency, "peer": cluster}
    embed = partial(pd.map, partial(fetch_all, server.url), **options)
    assert [*range(1, 1001)] == list(embed(range(1, 1001), batch_size=50, max_calls=20))
    assert [49] * 20 == [text.count(",") for text in server.asked]
    server.calls.clear()
    assert [*range(1001)] == list(embed(range(1001), batch_size=64))
    assert {"0": 1} == server.asked


def test_a_batch_has_a_list_for_each_iterable_and_needs_all_results(cluster):
    async def repeat(texts, counts):
        return [text * count for text, count in zip(texts, counts, strict=True)]

    assert ["a", "bb", ""] == list(pd.map(repeat, "abc", [1, 2, 0], batch_size=2, peer=cluster))
    for wrong in ("".join, lambda texts: texts[1:]):
        with pytest.raises(ValueError, match="one result for each item"):
            list(pd.map(wrong, "ab", batch_size=2, peer=cluster))


def test_a_dataset_skips_only_the_bad_row_of_a_batch(rows, server):
    server.refuse = lambda text: (400, {}) if "7" in text.split(",") else None
    ask = partial(fetch_all, server.url)
    answers = rows.map(lambda batch: ask(row["n"] for row in batch), batch_size=10)
    assert [0, 1, 2] == answers.take(3)
    assert {"0,1,2": 1} == server.asked
    assert [*range(7), *range(8, 60)] == list(answers.collect(max_bad_records=1))
    with pytest.raises(ValueError, match="one result for each item"):
        rows.map(lambda batch: batch[1:], batch_size=10).count(max_bad_records=100)
    with pytest.raises(TypeError, match=r"use map\(function, batch_size"):
        rows.map_batches(str, rate="1/s")


@pytest.mark.ci
def test_max_failures_ends_a_map_that_can_then_be_resumed(cluster, server):
    server.refuse = lambda _: (401, {}) if len(server.calls) > 20 else None
    ask = partial(pd.map, partial(fetch, server.url), range(300), concurrency=4, max_failures=5)
    first = ask(peer=cluster, return_exceptions=True)
    with pytest.raises(pd.JobError, match="reached max_failures=5"):
        list(first)
    assert len(server.calls) < 100
    server.calls.clear()
    server.refuse = lambda _: None
    assert [*map(str, range(300))] == list(ask(resume=first))
    assert 280 == len(server.calls)


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:job .* has finished no task")
def test_an_expired_key_fails_a_query_that_can_then_be_resumed(rows, server):
    server.refuse = lambda _: (401, {}) if len(server.calls) > 20 else None
    answers = rows.map(partial(fetch_row, server.url), concurrency=1, remember="expiring")
    with pytest.raises(HTTPError, match="401") as raised:
        answers.collect(max_bad_records=100)
    assert "an expired key" in str(raised.value.__cause__)
    server.calls.clear()
    server.refuse = lambda _: None
    job = raised.value.__cause__.job
    assert [*range(60)] == list(answers.collect(max_bad_records=100, resume=job))
    assert 40 == len(server.calls)


@pytest.mark.ci
def test_only_rows_that_keep_failing_are_skipped(rows, server):
    statuses = {"1": [404], "2": [500, 500], "3": [502]}
    server.refuse = lambda text: (statuses[text].pop(), {}) if statuses.get(text) else None
    answers = rows.map(partial(fetch_row, server.url), concurrency=4)
    found = answers.collect(max_bad_records=9, retries=1)
    assert [0, *range(3, 60)] == list(found)
    assert Counter([*map(str, range(60)), "2", "3"]) == server.asked
    assert "HTTP Error 500" in str(list(found.jobs[0].bad_records()))


@pytest.mark.parametrize("concurrency", [None, 2, 10])
def test_a_crawl_gets_past_many_pages_of_a_paused_host(cluster, server, until, concurrency):
    with providers.provider() as closed:
        closed.refuse = lambda _: (503, {"Retry-After": "600"})
        hosts = [closed.url, *[server.url] * 4] * 150
        pages = pd.map(
            fetch, hosts, range(750), concurrency=concurrency, rate="999/s", peer=cluster
        )
        try:
            until(lambda: len(server.calls) == 600, "the other host's pages are fetched")
        finally:
            pages.cancel()


def test_a_dataset_raises_the_error_of_requests(rows, server):
    requests = pytest.importorskip("requests")
    server.refuse = lambda _: (404, {})
    url = f"{server.url}/a?s=0&key=dummy-key"
    with pytest.raises(requests.HTTPError) as raised:
        rows.map(lambda _: requests.get(url, timeout=60).raise_for_status()).count(retries=0)
    assert 404 == raised.value.response.status_code
    assert raised.value.__cause__.job
    assert "dummy-key" not in f"{raised.value} {raised.value.__cause__}"


@pytest.mark.ci
def test_a_used_up_quota_is_shown_and_not_retried(cluster, server, capsys):
    server.refuse = lambda _: (402, {})
    with pytest.raises(HTTPError):
        list(pd.map(partial(fetch, server.url), "a", concurrency=2, retries=3, peer=cluster))
    assert "the quota is used up: HTTP 402" in capsys.readouterr().err
    assert 1 == len(server.calls)


def test_duplicate_items_are_counted_apart_from_remembered_results(cluster):
    for equal in (3, 0):
        job = pd.map(str, ["prompt"] * 4, remember="samples", peer=cluster).job
        job.result()
        assert equal == job.status().calls[0].equal


def test_a_lambda_around_an_async_def_is_explained(cluster, rows):
    with pytest.raises(TypeError, match="concurrency="):
        list(pd.map(lambda _: asyncio.sleep(0), "a", peer=cluster))
    with pytest.raises(pd.BadQuery, match="concurrency="):
        rows.map(lambda _: asyncio.sleep(0)).collect()


@pytest.mark.ci
def test_threads_have_room_for_their_stacks_and_connections(cluster):
    class Meeting:
        def __init__(self):
            self.barrier = threading.Barrier(100)

        def __call__(self, _):
            self.barrier.wait(60)
            soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
            return soft == hard or soft >= 10_240

    options = {"concurrency": 100, "max_cores": 1, "memory": "400M", "peer": cluster}
    assert all(pd.map(pd.per_process(Meeting), range(100), **options))


def test_a_rerun_skips_the_same_forbidden_rows(rows, server):
    server.refuse = lambda text: (403, {}) if text.endswith("1") else None
    answers = rows.map(partial(fetch_row, server.url), concurrency=2, remember="forbidden")
    assert [54, 54] == [answers.count(max_bad_records=10) for _ in range(2)]


def test_a_retry_that_max_calls_forbids_names_the_limit(cluster, tmp_path):
    def ask(question):
        if not (tmp_path / "asked").exists():
            (tmp_path / "asked").touch()
            raise HTTPError("http://127.0.0.1/ask", 429, "Too Many Requests", {}, None)
        return question.upper()

    answers = pd.map(ask, ["a"], max_calls=1, peer=cluster)
    with pytest.raises(HTTPError, match="not retried, because the job has reached max_calls=1"):
        list(answers)
    assert list(pd.map(ask, ["a"], max_calls=2, resume=answers.name, peer=cluster)) == ["A"]
