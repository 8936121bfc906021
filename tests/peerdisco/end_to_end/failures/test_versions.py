"""Outputs that are lost or damaged, and functions that write something else each time."""

import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from peerdisco import Command, Job, JobError, NotFound, PeerdiscoError, Stage, result_iterator
from peerdisco.client.results import records_or_lines
from peerdisco.functions import chain_reader, nop_map, nop_reduce, plain_output_stream
from tests.peerdisco.end_to_end.conftest import forked_daemons

WAIT_S = 60
MAPS, EACH = 4, 200
INPUTS = [f"raw://{number}" for number in range(MAPS)]
NUMBERS = list(range(MAPS * EACH))
WORKER = r"""#!/bin/sh
say() { printf '%s %d %s\n' "$1" "${#2}" "$2" >&2; read -r reply; }
say WORKER "{\"version\":\"1.1\",\"pid\":$$}"
say TASK '""'
case $reply in *'"stage":"reduce"'*) say FATAL '"no reduce"' ;; esac
for word in one two; do echo $word >$word; say OUTPUT "[0,\"$word\",4]"; done
say DONE '""'
"""


def scatter(line, params):
    import secrets

    for number in range(EACH):
        yield secrets.randbelow(1 << 30), int(line) * EACH + number


def spread(line, params):
    for number in range(EACH):
        yield number, int(line) * EACH + number


def gather(records, params):
    """With a file for `params`, the last partition waits for it, and then has to run again."""
    from peerdisco.functions import this_partition

    if params and this_partition() == 3 and not params.exists():
        while not params.exists():
            time.sleep(0.05)
        raise ConnectionError("try again")
    for _, number in records:
        yield number, 1


def broken(records, params):
    raise ValueError("a bug in the reduce")


def numbers(records):
    return sorted(number for number, _ in records)


def values(records):
    return sorted(int(value) for _, value in records)


def segments(nodes, job):
    found = (path for node in nodes for path in node.root.glob(f"**/segments/{job.name}/*/*"))
    return [path for path in found if path.name == "data"]


def flip(path):
    data = bytearray(path.read_bytes())
    data[len(data) // 2] ^= 1
    path.write_bytes(data)


def empty(path):
    path.write_bytes(b"")


def damage(nodes, job, how=Path.unlink):
    paths = segments(nodes, job)
    assert paths
    for path in paths:
        how(path)


def events(job):
    return " ".join(text for _, (_, _, text) in job.events())


@pytest.mark.parametrize("function", [scatter, spread])
def test_reduces_run_again_only_if_the_maps_write_something_else(
    three, cluster, until, tmp_path, function
):
    job = Job("shuffle", cluster).run(
        input=INPUTS, map=function, reduce=gather, partitions=4, params=tmp_path / "go"
    )
    streamed = iter(job.stream())
    first = next(streamed)
    until(lambda: job.status().stages[1].done == 3, "all reduces but one are done")
    until(lambda: job.status().stages[1].running, "the last one has read its inputs")
    damage(three, job)
    (tmp_path / "go").touch()
    assert NUMBERS == numbers(job.result(timeout=WAIT_S))
    assert (function is scatter) == ("were recomputed and differ" in events(job))
    if function is scatter:
        with pytest.raises(PeerdiscoError, match=r"stream\(\) has yielded are outdated"):
            list(streamed)
    else:
        assert NUMBERS == numbers([first, *streamed])


def text_lines(file, size, url):
    return (line.split()[1::2] for line in file.read().decode().splitlines())


FORMATS = {
    "records": ({"map": spread}, chain_reader),
    "own stream": ({"map": spread, "map_output_stream": [plain_output_stream]}, text_lines),
}


@pytest.mark.ci("own stream-flip")
@pytest.mark.parametrize(
    ("kind", "how"),
    [("records", flip), ("records", Path.unlink), ("own stream", flip), ("own stream", empty)],
)
def test_damaged_temporary_results_are_made_again_for_clients_and_jobs(three, cluster, kind, how):
    functions, reader = FORMATS[kind]
    job = Job("kept", cluster).run(input=INPUTS, temporary=True, **functions)
    urls = job.wait(timeout=WAIT_S)
    damage(three, job, how)
    assert NUMBERS == values(result_iterator(urls, reader=reader))
    damage(three, job, how)
    copy = Job("copy", cluster).run(
        input=urls, map=lambda pair, _: [tuple(pair)], map_reader=reader
    )
    assert NUMBERS == values(copy.result(timeout=WAIT_S))
    job.purge()


@pytest.mark.ci
def test_readers_of_temporary_results_that_have_changed_fail_and_can_start_again(three, cluster):
    job = Job("kept", cluster).run(input=INPUTS, map=scatter, temporary=True)
    urls = job.wait(timeout=WAIT_S)
    reading = result_iterator(urls)
    next(reading)
    damage(three, job)
    with pytest.raises(NotFound, match=f"the outputs of job {job.name} have changed"):
        list(reading)
    with pytest.raises(JobError, match=f"the outputs of job {job.name} have changed"):
        Job("copy", cluster).run(input=urls, map=nop_map).wait(timeout=WAIT_S)
    job.purge()


@pytest.mark.ci
def test_temporary_results_that_cannot_be_made_again_say_why(three, cluster, tmp_path):
    def once(line, params):
        yield line, params.read_text()

    (tmp_path / "source").write_text("there")
    job = Job("kept", cluster).run(
        input=INPUTS, map=once, params=tmp_path / "source", temporary=True, max_failed_inputs=0.9
    )
    urls = job.wait(timeout=WAIT_S)
    (tmp_path / "source").unlink()
    damage(three, job)
    with pytest.raises(NotFound, match="it has failed: FileNotFoundError"):
        list(result_iterator(urls))
    assert isinstance(job.exception(timeout=WAIT_S), FileNotFoundError)
    assert ("dead", []) == job.results()


@pytest.mark.ci
def test_readers_learn_that_temporary_results_were_killed_or_purged(cluster, until):
    job = Job("kept", cluster).run(input=INPUTS, map=spread, temporary=True)
    urls = job.wait(timeout=WAIT_S)

    def reason():
        try:
            return str(len(list(result_iterator(urls))))
        except NotFound as error:
            return str(error)

    job.kill()
    until(lambda: "since it was killed" in reason(), "the job is archived")
    job.purge()
    assert "it may have been purged" in reason()


@pytest.mark.slow
def test_a_reader_goes_on_where_it_was_when_the_node_of_an_output_dies(tmp_path, connect_to):
    """And a job that begins afterwards gets the temporary results of that node."""

    def noise(line, params):
        import random

        draws = random.Random(1)
        for number in range(64):
            yield number, draws.randbytes(1 << 20)

    with forked_daemons(tmp_path, 3, ("--slots", "1")) as nodes:
        cluster = connect_to(nodes[0])
        scattered = Job("scattered", cluster).run(
            input=INPUTS, map=spread, reduce=gather, partitions=6, temporary=True
        )
        urls = scattered.wait(timeout=WAIT_S)
        job = Job("kept", cluster).run(input=["raw://x"], map=noise, temporary=True)
        reading = result_iterator(job.wait(timeout=WAIT_S))
        first = next(reading)
        next(node for node in nodes if segments([node], job)).kill()
        assert list(noise("x", None)) == [first, *reading]
        later = Job("later", cluster).run(input=urls, map=nop_map)
        assert NUMBERS == numbers(later.result(timeout=WAIT_S))


def test_many_readers_of_one_damaged_output_all_get_it(three, cluster):
    job = Job("kept", cluster).run(input=INPUTS[:1], map=spread, partitions=16, temporary=True)
    urls = job.wait(timeout=WAIT_S)
    damage(three, job, empty)
    with ThreadPoolExecutor(len(urls)) as pool:
        parts = pool.map(lambda url: list(result_iterator(url)), urls)
        assert NUMBERS[:EACH] == values(record for part in parts for record in part)
    job.purge()


@pytest.mark.ci
def test_discos_urls_name_one_version_and_are_checked_in_every_range(three, cluster):
    def get(url, **headers):
        with cluster.session.stream("GET", urlsplit(url).path, headers=headers) as response:
            return response.read()

    def indexes(job):
        query = {"name": job.name, "stage": "map"}
        return cluster.session.call("GET", "/disco/ctrl/get_stageresults", list, query=query)

    same, other = (
        Job("kept", cluster).run(input=INPUTS[:1], map=function, temporary=True)
        for function in (spread, scatter)
    )
    for job in same, other:
        job.wait(timeout=WAIT_S)
        [[index]] = indexes(job)
        _, place, _ = get(index).decode().split()
        whole = get(place)
        damage(three, job, empty)
        if job is same:
            assert whole[20:] == get(place, Range="bytes=20-")
        for url in (place, index) if job is other else ():
            with pytest.raises(NotFound, match="have changed"):
                get(url, Range="bytes=20-")
        job.purge()


def test_readers_of_a_dead_job_fail_when_its_outputs_are_damaged(three, cluster):
    job = Job("dead", cluster).run(input=INPUTS, map=spread, reduce=broken)
    assert job.exception(timeout=WAIT_S)
    urls = job.stageresults("map")
    damage(three, job, flip)
    cause = "is lost or damaged.*it has failed: ValueError: a bug in the reduce"
    with pytest.raises(NotFound, match=cause):
        list(result_iterator(urls))
    with pytest.raises(JobError, match=cause):
        Job("next", cluster).run(input=urls, reduce=nop_reduce).wait(timeout=WAIT_S)
    job.purge()


def test_a_reader_of_an_earlier_stage_cannot_change_results_that_are_ready(three, cluster):
    job = Job("kept", cluster).run(input=INPUTS, map=spread, reduce=gather, temporary=True)
    job.wait(timeout=WAIT_S)
    damage(three, job)
    with pytest.raises(NotFound, match="could change its results"):
        list(result_iterator(job.stageresults("map")))
    assert NUMBERS == numbers(job.result())
    job.purge()


def even(file, size, url, params):
    return (record for record in chain_reader(file) if record[1] % 2 == 0)


READERS = {
    "plain": {"map": nop_map},
    "map_reader": {"map": nop_map, "map_reader": even},
    "reduce_reader": {"reduce": nop_reduce, "reduce_reader": even},
    "command": {"map": Command("grep 7")},
    "reduce command": {"reduce": Command("wc -l")},
}


@pytest.mark.parametrize(
    ("making", "readers", "inline"),
    [
        ({"map": spread}, list(READERS), list(READERS)),
        ({"map": Command("seq 20")}, ["command", "reduce command"], ["command"]),
        (FORMATS["own stream"][0], ["command", "reduce command"], ["reduce command"]),
    ],
    ids=["records", "command", "own stream"],
)
def test_stored_and_temporary_results_read_alike(cluster, making, readers, inline):
    stored = Job("stored", cluster).run(input=INPUTS[:2], **making)
    kept = Job("kept", cluster).run(input=INPUTS[:2], temporary=True, **making)

    def read(job, name, runner):
        urls = job.wait(timeout=WAIT_S)
        return Counter(
            Job("read", cluster).run(input=urls, runner=runner, **READERS[name]).result()
        )

    for runner, names in ((None, readers), ("inline", inline)):
        for name in names:
            assert read(stored, name, runner) == read(kept, name, runner) != Counter(), name
    shown = (Counter(result_iterator(job, reader=records_or_lines)) for job in (stored, kept))
    assert next(shown) == next(shown) != Counter()
    kept.purge()


@pytest.mark.ci
def test_each_file_of_a_label_is_listed_and_read_once(cluster, tmp_path):
    (tmp_path / "worker").write_text(WORKER)
    job = Job("files", cluster).run_worker(tmp_path / "worker", input=["raw://x"])
    assert job.exception(timeout=WAIT_S)
    urls = job.stageresults("map")
    assert ["one\n", "two\n"] == list(result_iterator(urls, reader=records_or_lines))
    copy = Job("copy", cluster).run(input=urls, map=lambda line, _: [(line, 1)])
    assert [("one\n", 1), ("two\n", 1)] == list(copy.result(timeout=WAIT_S))
    job.purge()


def test_results_of_a_concurrent_stage_are_unavailable_until_all_inputs_are_done(cluster, until):
    def first(interface, state, label, lines):
        while "3" in list(lines):
            time.sleep(WAIT_S)
        interface.output(0).add("key", 1)

    pipeline = [
        ("split", Stage("first", process=first)),
        ("split", Stage("along", process=print), True),
    ]
    job = Job("along", cluster).run(input=INPUTS, pipeline=pipeline)
    until(lambda: job.status().stages[1].done == 3, "three inputs have passed")
    with pytest.raises(NotFound, match="not finished"):
        job.stageresults("along")
    job.purge()
