"""`peerdisco.map(resume=)` runs only the items that have no value, and is complete by itself."""

import os
import random
import time
from concurrent.futures import CancelledError
from dataclasses import dataclass
from enum import Enum
from pathlib import Path
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

import peerdisco
from peerdisco import BadJob, Job, Map, Refused, jobpack
from peerdisco.client.items import resumption
from peerdisco_common.rest.jobs import JobResults
from peerdisco_common.urls import blob_id


def marked(mark):
    return lambda *arguments: (mark, *arguments)


def ended(results):
    while not results.job.done():
        time.sleep(0.01)
    return results


@pytest.mark.ci
def test_resume_reuses_results_of_reordered_items_and_runs_the_rest(cluster, capsys):
    def flawed(value):
        return os._exit(9) if value == "crash" else ("old", value + 0)

    old = peerdisco.map(flawed, [1, 2, "raise", "crash", 5, 6], peer=cluster, retries=0)
    with pytest.raises(TypeError, match="can only concatenate") as raised:
        list(old)
    assert f'peerdisco.map(function, items, resume="{old.name}")' in raised.value.__notes__[-1]
    with pytest.raises(Refused, match="lack item 3"):
        cluster.session.call("GET", f"/api/v1/jobs/{ended(old).name}/results", JobResults)
    items = [6, "crash", 1.0, True, 1, 1, "raise", 2]
    new = peerdisco.map(marked("new"), items, resume=old)
    old.purge()
    marks = ["old", "new", "new", "new", "old", "new", "new", "old"]
    expected = list(zip(marks, items, strict=True))
    assert repr(expected) == repr(list(Map(new.name, cluster)))
    assert list(enumerate(expected)) == list(new.job.result())
    assert (3, 2, 0, 3) == new.resumed
    said = "3 of 8 items taken over, 5 to run (2 had failed, 3 new or changed)"
    assert said in capsys.readouterr().err
    assert any("3 of 8 items taken over" in event.text for event in cluster.events(new.name))


def test_reused_results_are_instances_of_the_redefined_class(cluster):
    def cell(items, **options):
        @dataclass
        class Row:
            n: int

        color = Enum("Color", "RED")

        def row(n):
            return Row(n), color.RED

        return row, peerdisco.map(row, items, peer=cluster, **options)

    _, old = cell([1])
    row, new = cell([1, 2], resume=ended(old))
    assert (1, [row(1), row(2)]) == (new.resumed.taken, list(new))


def test_equal_items_keep_their_own_values(cluster):
    old = peerdisco.map(lambda _: os.urandom(8), [None] * 20, peer=cluster, name="draws")
    drawn = list(old)
    new = list(peerdisco.map(lambda _: b"", [0, *[None] * 21], peer=cluster, resume="draws"))
    assert [b"", *drawn[1:], drawn[0], b""] == new


@pytest.mark.ci
def test_a_map_that_has_raised_and_still_runs_is_waited_for(cluster, tmp_path, monkeypatch):
    gate = tmp_path / "gate"

    def slow(number):
        while number and not gate.exists():
            time.sleep(0.02)
        return 4 // number

    old = peerdisco.map(slow, [0, 2], peer=cluster)
    with pytest.raises(ZeroDivisionError):
        list(old)
    said = SimpleNamespace(write=lambda text: "waiting for the end" in text and gate.touch())
    monkeypatch.setattr("peerdisco.client.items.resumed_map.sys", SimpleNamespace(stderr=said))
    assert [("new", 0), 2] == list(peerdisco.map(marked("new"), [0, 2], resume=old))


@pytest.mark.ci
def test_a_killed_map_can_be_resumed_even_if_it_was_itself_an_unfinished_resume(cluster, tmp_path):
    def stuck(number):
        Path(tmp_path, str(number)).touch()
        return time.sleep(60) if number < 0 else ("old", number)

    first = peerdisco.map(stuck, [1, -1], peer=cluster)
    assert ("old", 1) == first[0]
    with pytest.raises(BadJob, match=f"pass the full name of a job here.*\n  {first.name}"):
        peerdisco.map(stuck, [1], resume="@", peer=cluster)
    first.cancel()
    with pytest.raises(CancelledError) as raised:
        first[1]
    assert f'resume="{first.name}"' in raised.value.__notes__[-1]
    second = peerdisco.map(stuck, [-2, 1], resume=first, max_cores=1)
    second.cancel()
    assert not dict(second.finished())
    first.purge()
    third = peerdisco.map(marked("new"), [1, -1, -2], resume=second)
    second.purge()
    assert [("old", 1), ("new", -1), ("new", -2)] == list(third)
    assert (1, 0, 1, 1) == third.resumed


@pytest.mark.parametrize("listed_max", [100_000, 1])
def test_many_shuffled_items_get_their_own_values(cluster, monkeypatch, listed_max):
    monkeypatch.setattr(resumption, "PIECE_BYTES", 5000 if listed_max == 1 else 50_000)
    monkeypatch.setattr(resumption, "LISTED_MAX", listed_max)
    count = 4000 if listed_max == 1 else 300

    def flawed(number):
        return [number, os.urandom(300)][: 1 + (count == 300)] if number % 997 else 1 // 0

    old = ended(peerdisco.map(flawed, range(count), peer=cluster))
    values = dict(old.finished())
    items = random.Random(1).sample(range(count + 20), count - 20)
    assert [values.get(one, -one) for one in items] == list(
        peerdisco.map(lambda number: -number, items, resume=old)
    )


@pytest.mark.ci
def test_own_classes_and_large_values_are_compared_and_no_result_is_read(cluster, monkeypatch):
    @dataclass
    class Point:
        x: object

    large = os.urandom(400_000)
    items = [Point(1), Point(large), Point(large + b"!")]
    old = ended(peerdisco.map(lambda point: Point(("old", point.x)), items, peer=cluster))
    results, read, open_blob = {blob_id(urls[0]) for urls in old.job.wait()}, [], cluster.open_blob
    monkeypatch.setattr(cluster, "open_blob", lambda blob: read.append(blob) or open_blob(blob))
    items = [Point(large + b"?"), Point(1.0), Point(large), Point(1)]
    new = peerdisco.map(lambda point: Point(("new", point.x)), items, resume=old)
    monkeypatch.undo()
    assert read
    assert results.isdisjoint(read)
    marks = ["new", "new", "old", "old"]
    assert [Point((mark, one.x)) for mark, one in zip(marks, items, strict=True)] == list(new)


@pytest.mark.ci
def test_an_item_whose_value_is_lost_runs_again(cluster, monkeypatch):
    old = ended(peerdisco.map(marked("old"), [1, 2], peer=cluster))
    page = cluster.done_batches(old.name)
    batches = [replace(b, url=b.url[:-8] + "0" * 8) if b.first else b for b in page.batches]
    monkeypatch.setattr(cluster, "done_batches", lambda *_, **__: replace(page, batches=batches))
    new = peerdisco.map(marked("new"), [1, 2], resume=old)
    monkeypatch.undo()
    assert ([("old", 1), ("new", 2)], 1) == (list(new), new.resumed.unfinished)


@pytest.mark.ci
def test_invalid_resume_targets_are_refused_with_the_reason(cluster, monkeypatch):
    job = Job("plain", cluster).run(input=["raw://a"], map=lambda line, _: [])
    purged, other = (ended(peerdisco.map(abs, [1], peer=cluster)) for _ in range(2))
    purged.purge()
    with peerdisco.Executor(peer=cluster) as executor:
        executor.submit(abs, 1).result()
        (calls,) = cluster.all_jobs("executor@")
        before = len(cluster.jobs().jobs)
        for old, words in [
            (job, "it is a MapReduce job"),
            (purged, "it was purged"),
            (calls.name, "from an Executor"),
            ("absent", "no map is named 'absent'"),
        ]:
            with pytest.raises(BadJob, match=f"cannot resume.*{words}"):
                peerdisco.map(abs, [1], peer=cluster, resume=old)
        assert before == len(cluster.jobs().jobs)
    for options in ({"resume": True}, {"cache": True}):
        with pytest.raises(TypeError, match="resume"):
            peerdisco.map(abs, [1], peer=cluster, **options)
    monkeypatch.setattr(jobpack, "PYTHON", "3.99")
    with pytest.raises(BadJob, match=r"pickled by Python 3\.\d+, and this is Python 3\.99"):
        peerdisco.map(abs, [1], resume=other)
