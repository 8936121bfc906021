"""Jobs through the client."""

import asyncio
import gzip
import io
import math
import os
import pickle
import sys
import threading
import time
from pathlib import Path
from typing import Any, ClassVar
from unittest.mock import AsyncMock

import cloudpickle
import fsspec
import msgspec
import pytest

from peerdisco import jobpack
from peerdisco.client import (
    BadInput,
    BadJob,
    Job,
    JobError,
    NotFound,
    Refused,
    TimedOut,
    Unavailable,
    result_iterator,
)
from peerdisco.client.jobs import future, packing
from peerdisco.client.jobs.planning import plan_job
from peerdisco.client.names import unique_job_name
from peerdisco.client.results import ResultUrls
from peerdisco.dataflow import UnsafeRecord
from peerdisco.errors import PeerdiscoError
from peerdisco.node.api.cluster.cluster import ClusterApi
from peerdisco.node.api.jobs.jobs import JobsApi
from peerdisco.node.api.storage.tags import TagsApi
from peerdisco.node.coordination import JobRefused
from peerdisco.node.coordination.jobs import Jobs
from peerdisco_common.codec import encode
from peerdisco_common.rest.jobs import JobState, JobView, StageView


def count_words(line, params):
    for word in line.split():
        yield word, 1


def wait_for_file(path, params):
    while not os.path.exists(path):
        time.sleep(0.01)
    yield path, 1


def add_up(pairs, params):
    from peerdisco.util import kvgroup

    for word, counts in kvgroup(sorted(pairs)):
        yield word, sum(counts)


@pytest.mark.ci
def test_a_job_counts_words(cluster, ddfs, tmp_path):
    text = tmp_path / "text"
    text.write_text("to be or\nnot to be\n")
    job = Job(peer=cluster).run(input=[str(text)], map=count_words, reduce=add_up)
    assert dict(result_iterator(job.wait())) == {"to": 2, "be": 2, "or": 1, "not": 1}
    assert dict(result_iterator(job)) == dict(result_iterator(job.wait()))
    assert ddfs.exists(f"disco:input:{job.name}")
    assert job.status().state is JobState.READY
    assert job.results()[0] == "ready"
    assert job.jobinfo()["pipeline"][0] == ["map", 0, 0, 0, 1, 0]
    assert next(iter(job.events(1)))[0] == 2


class WordCount(Job):
    partitions = 1
    required_files: ClassVar[dict[str, bytes]] = {"notes": b"x"}
    input = ("raw://a b a",)

    def map(self, line, params):
        assert Path("notes").read_text() == "x"
        return count_words(line, params)

    reduce = staticmethod(add_up)


def test_attributes_of_a_class_are_its_parameters(cluster):
    job = WordCount(peer=cluster).run()
    assert job.name.startswith("WordCount@")
    assert sorted(result_iterator(job.wait())) == [("a", 2), ("b", 1)]
    again = WordCount("other", cluster).run(input=["raw://c"], reduce=None)
    assert list(result_iterator(again.wait())) == [("c", 1)]


@pytest.mark.ci
def test_inputs_are_tags_files_or_urls(cluster, tmp_path, packs):
    blob = cluster.put_blob(b"x y\n")
    cluster.append("words", [[blob.url]])
    job = Job(peer=cluster).run(input=["words", [blob.url]], map=count_words)
    assert len(list(result_iterator(job.wait()))) == 4
    for name in ("nowhere", "no/such/file.txt", "nothing.txt", "a b"):
        with pytest.raises(
            BadInput, match=r"neither a file on this machine .* nor a tag"
        ) as caught:
            Job(peer=cluster).run(input=[name], map=count_words)
        assert str(Path(name).absolute()) in str(caught.value)
    with pytest.raises(BadInput, match="is a directory"):
        Job(peer=cluster).run(input=[str(tmp_path)], map=count_words)
    with pytest.raises(BadInput, match="must contain replica URLs"):
        Job(peer=cluster).run(input=[["words"]], map=count_words)
    for odd in (1, b"raw://x", None):
        with pytest.raises(BadInput, match="an input must be a name, a URL or a list of URLs"):
            Job(peer=cluster).run(input=[odd], map=count_words)
    with pytest.raises(BadInput, match="list of names"):
        Job(peer=cluster).run(input=3, map=count_words)
    assert len(packs) == 1


def test_an_input_may_be_a_pattern_of_file_names(cluster, tmp_path):
    for name in ("b.log", "a.log", "a.txt", "*.log.old"):
        (tmp_path / name).write_text(f"{name}\n")

    def read(pattern):
        return dict(Job(peer=cluster).run(input=f"{tmp_path}/{pattern}", map=count_words).result())

    assert ["a.log", "b.log"] == sorted(read("*.log"))
    assert ["*.log.old"] == list(read("*.log.old"))


@pytest.mark.ci
def test_an_unknown_scheme_is_refused_with_the_nearest_one(cluster, packs, monkeypatch):
    def submit(url, **more):
        Job("j", cluster).run(input=[["raw://x"], [url]], map=count_words, **more)

    with pytest.raises(BadInput, match="unknown scheme htp; did you mean http"):
        submit("htp://host/x")
    with pytest.raises(BadInput, match="unknown scheme zork; `schemes` can open it"):
        submit("zork://x")
    monkeypatch.delattr(fsspec, "available_protocols")  # as where it is not installed
    with pytest.raises(BadInput, match="did you mean file"):
        submit("flie:///x")
    assert not packs
    for url, schemes in (("hdfs://x", None), ("zork://x", {"zork": open})):
        submit(url, schemes=schemes)
    assert len(packs) == 2, "the nodes may have fsspec"


def test_inputs_keep_their_order_and_readers_get_whole_files(cluster, tmp_path, packs):
    big = tmp_path / "big"
    big.write_bytes(b"0123456789abcde\n" * (3 << 16))
    job = Job(peer=cluster).run(input=["raw://first", big, "raw://last"], map=count_words)
    spec = jobpack.parse(packs[job.name]).spec
    assert len(spec.inputs) == 2 + 3
    plain = Job(peer=cluster).run(
        input=[big], map=count_words, map_reader=lambda fd, size, url, params: fd
    )
    assert len(jobpack.parse(packs[plain.name]).spec.inputs) == 1
    assert spec.origins == (
        "",
        f"lines 1 to 65536 of {big}",
        f"lines 65537 to 131072 of {big}",
        f"lines 131073 to 196608 of {big}",
        "",
    )


@pytest.mark.ci
@pytest.mark.parametrize(
    ("error", "kept"), [(JobRefused("the nodes run Python 3.11"), 0), (TimeoutError("busy"), 1)]
)
def test_a_refused_job_leaves_no_files_behind(cluster, ddfs, tmp_path, monkeypatch, error, kept):
    """If the job may exist, its files stay."""
    monkeypatch.setattr(Jobs, "submit", AsyncMock(side_effect=error))
    (tmp_path / "text").write_text("a b\n")
    with pytest.raises((Refused, Unavailable), match=str(error)):
        Job(peer=cluster).run(input=[tmp_path / "text"], map=count_words)
    assert len(list(ddfs.list())) == kept
    assert not cluster.tags(deleted=True).names


def test_a_submission_that_ends_before_its_job_is_sent_leaves_no_files_behind(
    cluster, ddfs, tmp_path, packs, monkeypatch
):
    append = TagsApi.append

    async def append_without_an_answer(api, name, change, **more):
        await append(api, name, change, **more)
        raise TimeoutError("busy")

    monkeypatch.setattr(TagsApi, "append", append_without_an_answer)
    (tmp_path / "text").write_text("a b\n")
    with pytest.raises(Unavailable, match="busy"):
        Job(peer=cluster).run(input=[tmp_path / "text"], map=count_words)
    assert (list(ddfs.list()), packs) == ([], {})


def test_compressed_inputs_are_decompressed(cluster, tmp_path, packs):
    packed, empty = tmp_path / "text.gz", tmp_path / "empty"
    packed.write_bytes(gzip.compress(b"a b\na\n"))
    empty.touch()
    job = Job(peer=cluster).run(input=[packed, empty], map=count_words, reduce=add_up)
    assert sorted(result_iterator(job.wait(), peer=cluster)) == [("a", 2), ("b", 1)]
    spec = jobpack.parse(packs[job.name]).spec
    assert spec.origins == (str(packed),)


def test_an_input_may_have_a_name_that_is_not_valid_utf_8(cluster, tmp_path, packs):
    text = tmp_path / os.fsdecode(b"caf\xe9.txt")
    text.write_text("a\n")
    job = Job(peer=cluster).run(input=[text], map=count_words)
    assert list(result_iterator(job.wait())) == [("a", 1)]
    spec = jobpack.parse(packs[job.name]).spec
    assert spec.origins == (f"{tmp_path}/caf\\udce9.txt",)


def test_the_error_for_a_missing_module_says_how_to_send_it(cluster):
    def fails(line, params):
        from helpers_of_the_user import clean

        return clean(line)

    with pytest.raises(JobError, match="required_modules"):
        Job(peer=cluster).run(input=["raw://x"], map=fails).wait()


def test_killed_and_purged_jobs_raise_errors(cluster):
    job = Job(peer=cluster).run(input=["raw:///never"], map=wait_for_file)
    with pytest.raises(TimedOut, match="still running") as caught:
        job.wait(timeout=0.05)
    assert caught.value.exit_code == 5
    assert (job.running(), job.cancelled()) == (True, False)
    job.kill()
    with pytest.raises(JobError, match="killed"):
        job.wait()
    assert (job.running(), job.cancelled()) == (False, True)
    job.purge()
    with pytest.raises(NotFound):
        Job(job.name, cluster).status()


def test_waiting_continues_at_another_node(cluster, servers, tmp_path):
    path = tmp_path / "end"
    job = Job(peer=cluster).run(input=[f"raw://{path}"], map=wait_for_file)
    waited: list[Any] = []
    waiter = threading.Thread(target=lambda: waited.append(job.wait(poll_interval=0.5)))
    waiter.start()
    servers.stop(0)
    path.touch()
    waiter.join()
    assert list(result_iterator(waited[0])) == [(str(path), 1)]


def test_waiting_accepts_an_infinite_poll_interval(cluster):
    job = Job(peer=cluster).run(input=["raw://x"], map=count_words)
    assert len(job.wait(poll_interval=math.inf)) == 1


def test_waiting_survives_a_temporary_outage(cluster, tmp_path, monkeypatch):
    path = tmp_path / "end"
    job = Job(peer=cluster).run(input=[f"raw://{path}"], map=wait_for_file)
    wait, printed = JobsApi.wait, io.StringIO()
    monkeypatch.setattr(sys, "stderr", printed)

    async def asked(api, name, since, timeout_s, mask):
        if timeout_s == future.FIRST_WAIT_S:
            return await api.status(name)
        if job.name not in printed.getvalue():
            raise TimeoutError("too few voters respond")
        path.touch()
        return await wait(api, name, since, timeout_s, mask)

    monkeypatch.setattr(JobsApi, "wait", asked)
    with pytest.raises(Unavailable, match="too few voters"):
        job.wait(timeout=0.1)
    assert len(job.wait(poll_interval=0)) == 1
    assert printed.getvalue().count(f"still waiting for job {job.name}") == 1


@pytest.mark.ci
def test_waiting_outlives_an_overload_that_began_with_the_job(cluster, monkeypatch, capsys):
    """With hundreds of jobs at once, the first question may be the one that no node answers."""
    job = Job(peer=cluster).run(input=["raw://x"], map=count_words)
    wait, asked = JobsApi.wait, []

    async def busy(api, name, since, timeout_s, mask):
        if not capsys.readouterr().err:
            asked.append(name)
            raise TimeoutError("the coordinator is not responding")
        monkeypatch.setattr(JobsApi, "wait", wait)
        return await wait(api, name, since, timeout_s, mask)

    monkeypatch.setattr(JobsApi, "wait", busy)
    monkeypatch.setattr(job.cluster.session, "_retry_timeout_s", 0.0)
    assert len(job.wait()) == 1
    assert asked


@pytest.mark.ci
def test_waiting_times_out_although_nodes_are_slow(cluster, monkeypatch):
    """Nodes look for a coordinator, which the job may lack for hours."""
    job = Job(peer=cluster).run(input=["raw://x"], map=count_words)

    async def looks(*_):
        await asyncio.sleep(5.0)
        raise TimeoutError

    monkeypatch.setattr(JobsApi, "wait", looks)
    monkeypatch.setattr(future, "FIRST_TIMEOUT_MIN_S", 0.1)
    with pytest.raises(Unavailable, match="no response within"):
        job.wait(timeout=0.2)


@pytest.mark.ci
def test_the_profile_of_a_stage_has_no_other_stage_in_it(monkeypatch):
    keys = {f"profile-{stage}-0": stage for stage in ("count", "counted", "count-more")}
    monkeypatch.setattr(Job, "oob_list", lambda _: list(keys))
    monkeypatch.setattr(
        Job, "oob_get", lambda _, key: encode([["a.py", 1, keys[key], 1, 1, 0.1, 0.1]])
    )
    for stage, expected in (("count", ["count"]), ("", list(keys.values()))):
        assert sorted(expected) == sorted(name for _, _, name in Job().profile_stats(stage).stats)


@pytest.mark.ci
def test_functions_that_cannot_be_sent_are_refused_before_uploads(cluster, tmp_path, puts):
    thread = threading.Thread()

    def joining(line, params):
        yield line, thread.name

    text = tmp_path / "text"
    text.write_text("x\n")
    for arguments, words in (
        ({"map": joining}, "map function cannot be sent.*'thread'.*cannot leave this process"),
        ({"params": thread}, "params cannot be sent"),
        ({"partitions": -1}, "partitions must be an integer"),
        ({"partitions": 1.5}, "partitions must be an integer"),
        ({"map": None}, "needs a map or a reduce"),
        ({"partition": 2}, "partition must be a function; got 2"),
        ({"map_reader": "csv"}, "map_reader must be a function; got 'csv'"),
    ):
        with pytest.raises(BadJob, match=words):
            Job(peer=cluster).run(**{"input": [text], "map": count_words, **arguments})
    assert not puts.asked
    with pytest.raises(TypeError, match="no argument 'maps'; did you mean map"):
        Job(peer=cluster).run(input=["raw://x"], maps=count_words)
    with pytest.raises(BadJob, match="invalid job name 'a/b'"):
        Job("a/b", cluster).run(input=["raw://x"], map=count_words)


@pytest.mark.ci
def test_jobs_that_nodes_would_refuse_are_refused_before_uploads(
    cluster, tmp_path, puts, monkeypatch
):
    text, empty = tmp_path / "text", tmp_path / "empty"
    text.write_text("x\n")
    empty.touch()

    def run(*inputs):
        return Job(peer=cluster).run(input=inputs, map=count_words)

    with monkeypatch.context() as limits:
        limits.setattr(packing, "INPUTS_MAX", 1)
        run(text, empty)
        stored = len(puts.asked)
        text.write_text("y\n")
        with pytest.raises(BadJob, match="2 inputs; the limit is 1"):
            run(text, text)
        limits.setattr(jobpack, "PACK_BYTES_MAX", 100)
        with pytest.raises(BadJob, match="the limit is"):
            run(text)
        with pytest.raises(BadJob, match="the limit is"):
            Job("large", cluster).run(input=["raw://a"], map=lambda *_: [])
    facts = msgspec.structs.replace(cluster.status().facts, python="3.9", pythons=(), platforms=())
    monkeypatch.setattr(ClusterApi, "status", lambda _: facts)
    with pytest.raises(BadJob, match=r"runs Python 3\.9"):
        run(text)
    assert len(puts.asked) == stored


@pytest.mark.ci
@pytest.mark.parametrize(
    ("mapping", "reducing", "partitions", "stages"),
    [
        (True, False, 1, [("map", "split")]),
        (True, True, 1, [("map", "split"), ("reduce", "group_all")]),
        (True, True, None, [("map", "split"), ("reduce", "group_all")]),
        (True, True, 4, [("map", "split"), ("reduce", "group_label")]),
        (False, True, 4, [("reduce", "group_all")]),
    ],
)
def test_map_and_reduce_arguments_determine_the_stages(mapping, reducing, partitions, stages):
    arguments = {
        "map": count_words if mapping else None,
        "reduce": add_up if reducing else None,
        "partitions": partitions,
    }
    assert [(stage.name, stage.grouping.value) for stage in plan_job(arguments).stages] == stages


@pytest.mark.ci
def test_names_are_unique_and_in_the_form_of_disco():
    names = {unique_job_name("Job") for _ in range(1000)}
    assert len(names) == 1000
    prefix, _, rest = names.pop().partition("@")
    assert prefix == "Job"
    assert [int(part, 16) > 0 for part in rest.split(":")] == [True] * 3


@pytest.mark.ci
def test_the_result_iterator_calls_the_notifier_and_the_reader(cluster, records):
    one = cluster.put_blob(records([("a", 1)]))
    two = cluster.put_blob(b"x\ny\n")
    seen: list[list[str]] = []
    urls = ResultUrls([[one.url]], cluster)
    assert list(result_iterator(urls, notifier=seen.append)) == [("a", 1)]
    assert seen == [[one.url]]
    lines = result_iterator([two.url], peer=cluster, reader=lambda file, size, url: file)
    assert list(lines) == [b"x\n", b"y\n"]
    with pytest.raises(PeerdiscoError, match="not a record stream"):
        list(result_iterator([two.url], peer=cluster))


@pytest.mark.ci
def test_slices_of_results_are_read_from_the_cluster_of_their_job(cluster, records, monkeypatch):
    monkeypatch.setenv("PEERDISCO", "127.0.0.1:1")  # nobody is there
    blobs = [cluster.put_blob(records([(letter, 1)])).url for letter in "abc"]
    urls = ResultUrls([[blob, blob] for blob in blobs], cluster)
    assert list(result_iterator(urls[1:])) == [("b", 1), ("c", 1)]
    assert list(result_iterator(urls[2])) == [("c", 1)]
    assert list(result_iterator(entry for entry in urls)) == [("a", 1), ("b", 1), ("c", 1)]
    assert pickle.loads(pickle.dumps(urls)) == urls


@pytest.mark.ci
def test_the_result_iterator_accepts_one_url_and_a_map_reader(cluster):
    cluster.append("t", [[cluster.put_blob(b"x\ny\n").url]])

    def reader(file, size, url, params):
        return file

    assert list(result_iterator("tag://t", peer=cluster, reader=reader)) == [b"x\n", b"y\n"]


@pytest.mark.ci
def test_reading_continues_at_the_next_replica_without_repeating_records(cluster, tmp_path):
    good, bad = tmp_path / "good", tmp_path / "bad"
    good.write_bytes(b"1\n2\n3\n")
    bad.write_bytes(b"1\n2\nrotten\n")

    def reader(file, size, url):
        for line in file:
            yield int(line)

    missing = f"file://{tmp_path}/missing"
    urls = [[missing, f"file://{bad}", f"file://{good}"]]
    assert list(result_iterator(urls, peer=cluster, reader=reader)) == [1, 2, 3]
    with pytest.raises(PeerdiscoError, match="cannot read any replica"):
        list(result_iterator([[missing, f"file://{bad}"]], peer=cluster, reader=reader))
    with pytest.raises(PeerdiscoError, match="cannot read ftp://x"):
        list(result_iterator(["ftp://x"], peer=cluster))


class Custom:
    pass


@pytest.mark.ci
def test_results_are_unpickled_only_if_trusted(cluster, records):
    cloudpickle.register_pickle_by_value(sys.modules[__name__])
    try:
        blob = cluster.put_blob(records([("a", Custom())]))
    finally:
        cloudpickle.unregister_pickle_by_value(sys.modules[__name__])
    with pytest.raises(PeerdiscoError, match="trusted=True") as caught:
        list(result_iterator([blob.url], peer=cluster))
    assert isinstance(caught.value.__cause__, UnsafeRecord)
    [(key, value)] = result_iterator([blob.url], peer=cluster, trusted=True)
    assert (key, type(value).__name__) == ("a", "Custom")


@pytest.mark.ci
def test_progress_is_one_line_for_each_change(cluster, monkeypatch, capsys):
    job = Job(peer=cluster).run(input=["raw://x"], map=count_words)
    job.wait()
    job.wait(show=True)
    assert capsys.readouterr().err == f"{job.name}\nStatus: ready\n"
    busy = JobView(
        name=job.name,
        owner="",
        state=JobState.ACTIVE,
        stages=(StageView(name="map", pending=1, running=2, done=3, failed=1),),
        version=9,
    )
    for method in ("status", "wait"):
        monkeypatch.setattr(JobsApi, method, AsyncMock(return_value=busy))
    with pytest.raises(TimedOut):
        job.wait(show="nocolor", timeout=0.01)
    told = capsys.readouterr().err
    assert "Status: [map] 1 pending, 0 waiting, 2 running, 3 done, 1 failed\n" in told
    assert 1 == told.count(f"being retried; see `peerdisco job events {job.name}`.\n")
    with pytest.raises(TimedOut):
        job.wait(show="json", timeout=0.01)
    assert capsys.readouterr().out.startswith('{"name":"Job@')


@pytest.mark.ci
def test_ctrl_c_ends_the_waiting_and_not_the_job(cluster, monkeypatch):
    def interrupted(*_, **__):
        raise KeyboardInterrupt

    job = Job(peer=cluster).run(input=["raw://x"], map=count_words)
    monkeypatch.setattr(cluster, "job", interrupted)
    with pytest.raises(KeyboardInterrupt) as caught:
        job.wait()
    [note] = caught.value.__notes__
    assert f"continues in the cluster; `peerdisco job kill {job.name}` stops it" in note
    monkeypatch.setattr(cluster, "ends_with_us", True)
    with pytest.raises(KeyboardInterrupt) as caught:
        job.wait()
    assert "continues until this program exits" in caught.value.__notes__[0]


@pytest.mark.ci
def test_a_job_is_pickled_without_its_connections(cluster):
    job = WordCount(peer=cluster)
    assert job.cluster is cluster
    assert cloudpickle.dumps(WordCount()) == cloudpickle.dumps(job)


@pytest.mark.parametrize("content", [b"\xef\xbb\xbfa\n", b"\xff\xfea\x00\n"])
def test_lines_of_bytes_are_not_converted_whatever_they_begin_with(cluster, tmp_path, content):
    (tmp_path / "marked").write_bytes(content)
    job = Job(peer=cluster).run(
        input=[tmp_path / "marked"], map=lambda line, params: [(line, 1)], encoding="bytes"
    )
    assert [(content, 1)] == list(job.result())


@pytest.mark.ci
def test_an_owner_that_is_no_text_is_refused(cluster):
    with pytest.raises(BadJob, match="owner must be a string; got 1000"):
        Job(peer=cluster).run(input=["raw://a"], map=lambda line, params: [], owner=1000)


@pytest.mark.parametrize("runner", [None, "inline"])
def test_a_failed_reduce_names_its_input_in_words(cluster, runner):
    def pairs(line, params):
        yield line, 1

    def failing(records, params):
        raise ValueError(next(records))

    with pytest.raises(ValueError, match="'a'") as raised:
        Job(peer=cluster).run(input=["raw://a"], map=pairs, reduce=failing, runner=runner).result()
    (note,) = raised.value.__notes__
    assert "the output of task 0 of the stage before" in note
    assert "://" not in note


def test_a_large_required_file_is_refused_before_it_is_read(tmp_path):
    with (tmp_path / "model.bin").open("wb") as file:
        file.truncate(1 << 40)
    with pytest.raises(BadJob, match="required_files take up more than 256 MiB"):
        Job(peer="127.0.0.1:1").run(input=["raw://a"], map=print, required_files=[file.name])
