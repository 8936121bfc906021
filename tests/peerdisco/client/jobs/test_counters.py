"""Counters equal those of a plain loop, whatever ran twice or was reused."""

import os
import sys
import threading
from collections import Counter

import pytest

import peerdisco
from peerdisco import Command, Job, JobError, Stage, increment_counter
from peerdisco.functions import Task, sum_reduce
from peerdisco.spec.reports.counters import INTERNAL, NAMES_MAX, OTHERS

LINES = ["a b", "b c", "c d a", "d e", "e a f"]
INPUTS = [f"raw://{line}" for line in LINES]
WORDS = dict(Counter(" ".join(LINES).split()))


def words(line, params):
    for word in line.split():
        increment_counter(word)
        yield word, 1
    if line == params:
        raise ValueError(line)


def ended(cluster, **options):
    job = Job("counted", cluster).run(**{"input": INPUTS, "map": words} | options)
    job.wait(show=False)
    return job


@pytest.mark.parametrize("runner", [None, "inline"])
def test_readers_maps_and_reduces_count_once_although_keys_are_sampled(cluster, tmp_path, runner):
    def reader(file, size, url, params):
        peerdisco.increment_counter("bytes", size)
        Task.unasked.counts[INTERNAL + "own"] = 1
        return file.read().decode().splitlines()

    def reduce(pairs, params):
        for pair in sum_reduce(pairs, params):
            increment_counter("keys")
            yield pair

    size = (path := tmp_path / "text").write_text("\n".join(LINES))
    options = {"map_reader": reader, "reduce": reduce, "sort": "total", "partitions": 2}
    job = ended(cluster, input=[str(path)], runner=runner, **options)
    increment_counter("outside a task")
    assert WORDS | {"bytes": size, "keys": len(WORDS)} == job.counters()
    assert {"keys": len(WORDS)} == job.status().stages[1].counters


def test_a_failed_attempt_does_not_count(cluster, tmp_path):
    def flaky(line, folder):
        yield from words(line, None)
        if not os.listdir(folder):
            os.makedirs(f"{folder}/tried", exist_ok=True)
            raise KeyError(line)

    (folder := tmp_path / "tries").mkdir()
    job = ended(cluster, map=flaky, params=str(folder), retry_on=[KeyError])
    assert job.status().stages[0].failed
    assert job.counters() == WORDS


def test_resumed_tasks_bring_their_counters(cluster):
    options = {"input": INPUTS, "map": lambda line, _: words(line, LINES[3]), "max_cores": 1}
    failed = Job("counted", cluster).run(**options)
    with pytest.raises(JobError):
        failed.wait(show=False)
    assert Counter(" ".join(LINES[:3]).split()) == failed.counters()
    job = ended(cluster, resume=failed)
    assert (job.status().stages[0].reused, job.counters()) == (3, WORDS)


@pytest.mark.ci
def test_cached_tasks_bring_their_counters_whatever_the_description(cluster):
    class Counting(Stage):
        def count(self, interface, state, label, lines):
            for line in lines:
                list(words(line, None))

    for text, shown, reused in (("a\nb", "a\nb", 0), ("x" * 5000, "x" * 1997 + "...", 5)):
        stage = Counting("count", description=text)
        stage.process = stage.count
        [seen] = ended(cluster, map=None, pipeline=[("split", stage)], cache=True).status().stages
        assert (shown, reused, WORDS) == (seen.description, seen.reused, seen.counters)


def test_names_beyond_the_limit_of_a_stage_share_a_counter(cluster):
    def many(line, params):
        for number in range(NAMES_MAX):
            increment_counter(f"{line} {number}")
        return ()

    counters = ended(cluster, map=many).counters()
    assert counters.pop(OTHERS) == 4 * NAMES_MAX
    assert list(counters.values()) == [1] * NAMES_MAX


def test_threads_lose_no_count():
    def spread(line, params):
        count = lambda: [increment_counter("n") for _ in range(30_000)]  # noqa: E731
        threads = [threading.Thread(target=count) for _ in range(4)]
        for step in (threading.Thread.start, threading.Thread.join):
            list(map(step, threads))
        return ()

    interval = sys.getswitchinterval()
    sys.setswitchinterval(1e-5)
    try:
        assert ended(None, map=spread, runner="inline").counters() == {"n": 600_000}
    finally:
        sys.setswitchinterval(interval)


@pytest.mark.ci
@pytest.mark.parametrize(
    ("calls", "message"),
    [
        ([("a", 1), ("a", 0.5)], "takes integers"),
        ([(["a"], 1)], "must be a string"),
        ([(INTERNAL + "a", 1)], "printable"),
        ([("a", 1 << 62)] * 2, "64 bits"),
        ([(str(n), 1) for n in range(NAMES_MAX + 1)], "too many counters: '100'"),
    ],
)
def test_a_wrong_call_fails_the_task(calls, message):
    def call(line, params):
        return [(increment_counter(*one), 1) for one in calls]

    with pytest.raises((TypeError, ValueError, OverflowError), match=message):
        ended(None, map=call, runner="inline")


@pytest.mark.ci
def test_a_command_counts_as_in_hadoop_streaming(cluster):
    said = r"reporter:counter:a,b,2\nreporter:counter:wrong\nx reporter:counter:a,b,1\nreporter:"
    job = ended(cluster, map=Command(f"printf '{said}' >&2; cat; printf 'counter:a,c,-1' >&2"))
    assert job.counters() == {"a.b": 10, "a.c": -5}
    assert any("lines are not counted" in one.text for one in cluster.events(job.name))


def test_counter_lines_do_not_push_out_the_message_of_a_command(cluster):
    counting = "yes reporter:counter:a,b,1 | head -n 9000"
    line = f"({counting}; echo damaged; {counting}; printf report) >&2; exit 3"
    job = Job("noisy", cluster).run(input=["raw://a"], map=Command(line), retries=0)
    assert "status 3: damaged\nreport" in str(job.exception())
    printed = [one.text for one in cluster.events(job.name) if "yes" not in one.text]
    assert any("damaged" in text for text in printed)
    assert not any("reporter:" in text for text in printed)


def test_each_item_of_a_map_counts_once_although_it_is_retried_or_taken_over(cluster):
    tried = set()

    def call(item):
        if item > 5:
            increment_counter(f"rest {item % 3}", item)
        if item % 7 == 0 and item not in tried:
            tried.add(item)
            raise ConnectionError
        return item

    before = None
    for items in (range(300), range(400, 0, -2), range(200)):
        before = peerdisco.map(call, items, peer=cluster, retries=1, resume=before, show=False)
        assert list(items) == list(before)
        sums = {
            f"rest {n}": sum(one for one in items if one > 5 and one % 3 == n) for n in range(3)
        }
        assert sums == before.job.counters()
    assert before.resumed.taken == 99


def test_a_forked_child_cannot_lose_its_counts_in_silence(cluster):
    def in_pool(line, params):
        import multiprocessing

        increment_counter(line)
        with multiprocessing.get_context("fork").Pool(1) as pool:
            yield line, pool.apply(increment_counter, [line])

    with pytest.raises(JobError, match="cannot count 'a' in a child process"):
        ended(cluster, input=["raw://a"], map=in_pool)
