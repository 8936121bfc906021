"""`resume=`: the results are those of plain Python, and finished tasks do not run again."""

import asyncio
import os
import pickle
import random
import re
import time
from collections import Counter
from functools import partial
from pathlib import Path

import pytest
from click.testing import CliRunner

import peerdisco
from peerdisco import BadJob, Columns, Command, Job, JobError, Stage
from peerdisco.cli.start import peerdisco as main
from peerdisco.client import Cluster
from peerdisco.client.jobs import packing, splitting
from peerdisco.client.jobs.planning import plan_job
from peerdisco.functions import parquet_reader, sum_combiner, sum_reduce
from peerdisco.jobpack import parse
from peerdisco.messages import WIRE
from peerdisco.node.coordination.finished_work import FinishedWork
from peerdisco.node.output_cache.names import cache_tag, resume_tag

LINES = ["a b", "b c", "c d a", "d e", "e a f", "f g"]
INPUTS = [f"raw://{line}" for line in LINES]
COUNTS = dict(Counter(" ".join(LINES).split()))


def counting(calls, bad=None):
    """A map that notes its calls in a file, and fails at one line."""
    path = str(calls)

    def words(line, params):
        with open(path, "a") as file:
            file.write(line + "\n")
        if line == bad:
            raise ValueError(line)
        return [(word, 1) for word in line.split()]

    return words


class Runs:
    """Word counts with one task at a time, so that it is known which have finished."""

    def __init__(self, cluster, folder):
        self.cluster, self._calls = cluster, folder / "calls"

    def __call__(self, bad=None, **options):
        self._calls.write_text("")
        usual = {"input": INPUTS, "map": counting(self._calls, bad), "reduce": sum_reduce}
        return Job("count", self.cluster).run(**usual | {"partitions": 2, "max_cores": 1} | options)

    def failed(self, bad=LINES[4], **options):
        with pytest.raises(JobError):
            (job := self(bad, **options)).wait()
        return job

    @property
    def called(self):
        return self._calls.read_text().splitlines()


@pytest.fixture
def run(cluster, tmp_path):
    return Runs(cluster, tmp_path)


def reused(job):
    return [stage.reused for stage in job.status().stages]


def has_segments(nodes, job):
    return any(job.name in node.do(node.node.runner._disk.list, "segments") for node in nodes)


def until(condition):
    deadline = time.monotonic() + 30
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.02)


def archived(nodes, job):
    until(lambda: not any(job.name in " ".join(node.node.groups.names()) for node in nodes))


def failing_at(key):
    def reduce(records, params):
        totals = dict(sum_reduce(records, params))
        if key in totals:
            raise ValueError(key)
        return totals.items()

    return reduce


def test_only_the_tasks_that_were_not_finished_run(run, capsys):
    job = run(resume=run.failed())
    assert dict(job.result()) == COUNTS
    assert (run.called, reused(job)) == (LINES[4:], [4, 0])
    assert f"job {job.name}: 4 tasks reused, 4 run\n" in capsys.readouterr().err


def test_resume_runs_only_a_changed_input_regardless_of_input_order(run):
    inputs = ["raw://x y", *INPUTS[3::-1]]
    job = run(resume=run.failed().name, input=inputs)
    assert dict(job.result()) == Counter(" ".join(["x y", *LINES[:4]]).split())
    assert run.called == ["x y"]


def test_a_resume_waits_for_entries_that_are_written_late(run, monkeypatch):
    keep = FinishedWork.keep

    async def late(*arguments):
        await asyncio.sleep(0.3)
        await keep(*arguments)

    monkeypatch.setattr(FinishedWork, "keep", late)
    assert dict(run(resume=run.failed()).result()) == COUNTS
    assert run.called == LINES[4:]


def test_a_second_failure_loses_nothing_even_if_the_first_job_is_purged(run, nodes):
    first = run.failed()
    second = run.failed("new", resume=first, input=["raw://new"])
    archived(nodes, second)
    first.purge()
    assert dict(run(resume=second).result()) == COUNTS
    assert run.called == LINES[4:]


def test_finished_reduces_are_reused_unless_recompute_from_names_their_stage(run):
    for key in COUNTS:  # one that is in the second partition
        first = run.failed(None, reduce=failing_at(key))
        if first.status().stages[1].done:
            break
    job = run(resume=first)
    assert (dict(job.result()), reused(job)) == (COUNTS, [6, 1])
    with pytest.raises(BadJob, match=r"this job has sort=True.*recompute_from='reduce'"):
        run(resume=first, sort=True)
    job = run(resume=first, sort=True, recompute_from="reduce")
    assert (dict(job.result()), reused(job), run.called) == (COUNTS, [6, 0], [])
    job = run(resume=first, partitions=3, recompute_from="map")
    assert (dict(job.result()), run.called) == (COUNTS, LINES)


@pytest.mark.ci
def test_a_killed_job_is_resumed_from_a_shell(run, servers, tmp_path, nodes):
    def stuck(line, params):
        time.sleep(60 * (line == LINES[3]))
        return [(word, 1) for word in line.split()]

    first = run(map=stuck, partitions=1)
    until(lambda: first.status().tasks_done == 3)
    first.kill()
    with pytest.raises(JobError, match=f'killed\nTo keep .* resume="{first.name}"'):
        first.result()
    archived(nodes, first)
    (program := tmp_path / "mended.py").write_text(
        "from peerdisco.functions import sum_reduce as reduce\n"
        "def map(line, params): return [(word, 1) for word in line.split()]\n"
    )

    def command(*arguments, succeeds=True):
        done = CliRunner().invoke(main, ["job", *arguments, "--peer", servers.addresses[0]])
        assert (done.exit_code == 0) is succeeds, done.output
        return done.output

    hint = f"again with --resume {first.name} "
    assert hint in command("show", first.name)
    assert hint in command("wait", first.name, succeeds=False)
    again = "submit", str(program), *INPUTS, "--resume", "@"
    for stranger in (["-n", "other"], ["-n", "count", "-P", "owner", "eve@there"]):
        assert "another name or owner" in command(*again, *stranger, succeeds=False)
    said, name = command(*again, "-n", "count").splitlines()
    assert re.match(f"peerdisco: resuming {first.name}, submitted .* s ago by ", said)
    assert dict(Job(name, run.cluster).result()) == COUNTS
    assert f"resumes {first.name}\n3 tasks reused, 4 run" in command("show", name)
    states = [line.split("\t")[1] for line in command("tasks", name).splitlines()]
    assert states == ["reused"] * 3 + ["done"] * 3
    assert {3, 4, 5} == {one.task for one in run.cluster.tasks(name, 0, only="slowest").tasks}
    run.cluster.drop_cache(first.name)
    assert "--resume" not in command("show", first.name)


def test_an_error_has_a_resume_hint_only_if_tasks_can_be_reused(run):
    with pytest.raises(JobError) as raised:
        run(LINES[1]).wait()
    error = pickle.loads(pickle.dumps(raised.value))
    assert str(error) == f"{JobError(error.job, error.message, error.error)}\n{error.hint}"
    assert f'resume="{error.job}"' in error.hint
    for job in (run.failed(LINES[0]), run.failed(resumable_for=0)):
        assert "resume=" not in str(job.exception().__cause__)


@pytest.mark.ci
def test_a_job_without_finished_tasks_is_resumed_with_a_warning(run):
    with pytest.warns(UserWarning, match="has finished no task"):
        assert dict(run(resume=run.failed(LINES[0])).result()) == COUNTS


def by_length(key, partitions, params):
    return len(key) % partitions


def by_letter(key, partitions, params):
    return ord(key) % partitions


def by_params(key, partitions, params):
    return (ord(key) + params) % partitions


def tables(line, params):
    yield Columns({"word": line.split()}, keys=["word"])


def unchanged(stream, label, url, params):
    return stream


def test_params_count_for_a_partition_function_that_deletes_them_as_in_earlier_releases(run):
    def by_nothing(key, partitions, params):
        del params
        return 0

    with pytest.raises(BadJob, match="params for its partition function"):
        run(resume=run.failed(partition=by_nothing, params=1), partition=by_nothing, params=2)


@pytest.mark.ci
def test_an_incompatible_resume_is_refused_before_any_upload(run, puts, tmp_path, monkeypatch):
    plain, own = run.failed(), run.failed(partition=by_params, params=1)
    (file := tmp_path / "text").write_text("a\n")
    stages = [("split", Stage("map", process=lambda *_: None))]
    pipeline = {"map": None, "reduce": None, "partitions": None, "pipeline": stages}
    for first, options, message in [
        (plain, {"partitions": 3}, "it had partitions=2, and this job has partitions=3"),
        (plain, {"partitions": "auto"}, "this job has partitions='auto'"),
        (plain, {"reduce": None}, r"stages map \(split\), reduce \(group_label\), and this"),
        (plain, pipeline, "partitions=None"),
        (plain, {"sort": "total"}, "this job has sort='total'"),
        (plain, {"partition": by_letter}, "this job has a partition function, and it had not"),
        (plain, {"combiner": sum_combiner}, "a combiner"),
        (plain, {"reduce": Command("cat")}, "a Command as its reduce"),
        (plain, {"map": tables}, "a map that yields Columns"),
        (plain, {"map_output_stream": unchanged}, "a map_output_stream"),
        (plain, {"encoding": "bytes"}, "encoding='bytes'"),
        (plain, {"recompute_from": "sort"}, r"must name a stage of the job \(map, reduce\)"),
        (plain, {"runner": "inline"}, "cannot resume"),
        (own, {}, "it had a partition function, and this job has not"),
        (own, {"partition": by_length}, "a partition function, but not the same"),
        (own, {"partition": by_params, "params": 2}, "params for its partition function"),
    ]:
        with pytest.raises(BadJob, match=message):
            run(resume=first, input=[file], **options)
    monkeypatch.setattr("peerdisco.jobpack.PYTHON", "3.99")
    with pytest.raises(BadJob, match=r"and this job has Python 3\.99"):
        run(resume=plain, input=[file])
    monkeypatch.setattr("peerdisco.client.jobs.resumed_job.OLDEST_WIRE", WIRE + 1)
    with pytest.raises(BadJob, match="it ran on a release before"):
        run(resume=plain, input=[file])
    assert not puts.asked


def test_a_resume_that_reuses_nothing_explains_why(run, capsys):
    run(resume=run.failed(), input=["raw://other"]).wait(show=False)
    assert "its inputs have the same content and names" in capsys.readouterr().err
    run(resume=run.failed()).wait(show=False)
    assert "nothing was taken over" not in capsys.readouterr().err


def test_params_may_change_if_the_partition_function_does_not_use_them(run):
    job = run(resume=run.failed(partition=by_letter, params=1), partition=by_letter, params=2)
    assert (dict(job.result()), reused(job)) == (COUNTS, [4, 0])


@pytest.mark.ci
def test_jobs_that_cannot_be_resumed_are_refused_with_the_reason(run, nodes):
    (ready := run()).wait()
    items = peerdisco.map(abs, [1], peer=run.cluster)
    assert list(items) == [1]
    purged, dropped, expired = run.failed(), run.failed(), run.failed(resumable_for=0.01)
    purged.purge()
    archived(nodes, dropped)
    nodes[0].do(nodes[0].node.entries.drop, resume_tag(dropped.name, 0))
    for job, message in [
        (ready, "it has succeeded"),
        (items.name, "a job over items"),
        (purged, "no such job, or it was purged"),
        ("count", "pass the full name of one"),
        ("@", f"pass the full name of a job here(?s:.*){expired.name}"),
        (dropped, "were dropped"),
        (expired, r"expired at 20\d\d-.* UTC"),
        (run.failed(resumable_for=0), "resumable_for=0"),
        (run(map=lambda line, params: time.sleep(60)), "still running"),
        (7, "must be a job, or the name of one"),
    ]:
        with pytest.raises(BadJob, match=message):
            run(resume=job)


def test_auto_partitions_keep_their_labels_when_inputs_are_added(run):
    more = [f"raw://w{number}" for number in range(14)]
    job = run(resume=run.failed(partitions="auto"), partitions="auto", input=INPUTS + more)
    assert sorted(job.result()) == sorted((COUNTS | {url[6:]: 1 for url in more}).items())
    assert reused(job)[0] == 4


@pytest.mark.ci
@pytest.mark.parametrize("is_lost", [False, True])
def test_a_total_order_keeps_its_ranges_unless_they_are_lost(run, is_lost, monkeypatch, recwarn):
    first = run.failed(None, sort="total", reduce=failing_at("g"))
    if is_lost:
        real = Cluster.blob_size
        monkeypatch.setattr(Cluster, "blob_size", lambda self, _: real(self, "b3-" + "1" * 64))
    job = run(resume=first, sort="total", input=[*INPUTS, "raw://x y z"])
    assert list(job.result()) == sorted((COUNTS | dict.fromkeys("xyz", 1)).items())
    assert (run.called == ["x y z"]) is not is_lost
    assert any("ranges" in str(one.message) for one in recwarn) is is_lost


def test_old_outputs_never_enter_the_cache_of_new_code(run):
    def doubled(line, params):
        return [(word, 2) for word in line.split()]

    mixed = run(resume=run.failed(), map=doubled, cache=True)
    assert dict(mixed.result()) == Counter(" ".join(LINES + LINES[4:]).split())
    cached = run(map=doubled, cache=True)
    assert dict(cached.result()) == {word: 2 * count for word, count in COUNTS.items()}
    assert reused(cached)[0] == 2


def test_a_resumed_job_runs_again_from_the_beginning(run):
    (job := run(resume=(first := run.failed()))).wait()
    first.purge()
    again = Job(run.cluster.rerun(job.name), run.cluster)
    assert (dict(again.result()), reused(again)) == (COUNTS, [0, 0])


# Local files.


def text(path, megabytes, mode="w", header=""):
    rng = random.Random(f"{path.name} {megabytes}")
    with path.open(mode) as file:
        file.write(header)
        file.writelines(f"{rng.randbytes(500).hex()},1\n" for _ in range(int(megabytes * 1046)))
    return path


def spec_of(cluster, **options):
    options = {"map": lambda entry, params: []} | options
    return parse(packing.build_pack(cluster, "cut@1", plan_job(options))[0]).spec


def chunks(spec, name):
    pairs = zip(spec.origins, spec.inputs, strict=True)
    return [pair for pair in pairs if Path(pair[0]).name == name]


def test_files_are_cut_as_before_on_another_cluster_and_not_sent_again(
    run, tmp_path, puts, monkeypatch
):
    def lengths(line, params):
        if line == params:
            raise ValueError(line)
        yield "bytes", len(line)

    file = text(tmp_path / "log", 3.5)
    with file.open("a") as end:
        end.write("bad\n")
    first = run.failed(input=[file], map=lengths, params="bad\n")
    monkeypatch.setattr(Cluster, "chunk_bytes", lambda *_: 2 << 20)
    sent = len(puts.asked)
    job = run(resume=first, input=[file], map=lambda line, _: lengths(line, None))
    assert (len(puts.asked), job.status().inputs) == (sent, 4)
    first.purge()
    assert dict(job.result()) == {"bytes": file.stat().st_size}
    assert dict(Job(run.cluster.rerun(job.name), run.cluster).result()) == dict(job.result())


@pytest.mark.ci
def test_tasks_run_by_a_resumed_job_are_cached_for_the_next_job(run, tmp_path):
    def lengths(line, params):
        if line == params:
            raise ValueError(line)
        yield "bytes", len(line)

    file = text(tmp_path / "log", 3.5)
    options = {"input": ["raw://a", "raw://bad", file], "map": lengths, "partitions": "auto"}
    first = run.failed(**options | {"map": lambda line, _: lengths(line, "bad")})
    for resumed in (first, None):
        job = run(resume=resumed, cache=True, **options)
        assert dict(job.result()) == {"bytes": 4 + file.stat().st_size}
    assert reused(job)[0] == job.status().inputs - 1 > 2


@pytest.mark.ci
def test_a_partition_column_must_keep_its_type(run, tmp_path):
    pa, parquet = pytest.importorskip("pyarrow"), pytest.importorskip("pyarrow.parquet")

    def stores(batch, params):
        return [(int(row["store"]) and row["store"], 1) for row in batch.to_pylist()]

    for store in ("12", "unknown"):
        (folder := tmp_path / "sales" / f"store={store}").mkdir(parents=True)
        parquet.write_table(pa.table({"n": [1]}), folder / "0.parquet")
    options = {"input": [folder.parent], "map": stores}
    first = run.failed(map_reader=parquet_reader, **options)
    folder.rename(folder.with_name("store=13"))
    with pytest.raises(BadJob, match=r"'store' as text.* as integers.*text_partitions=\['store'\]"):
        run(resume=first, map_reader=parquet_reader, **options)
    as_text = partial(parquet_reader, text_partitions=["store"])
    job = run(resume=first, map_reader=as_text, **options)
    assert (dict(job.result()), reused(job)[0]) == ({"12": 1, "13": 1}, 1)


def test_parquet_files_are_split_as_before_and_alike_for_the_cache(run, tmp_path, monkeypatch):
    pa, parquet = pytest.importorskip("pyarrow"), pytest.importorskip("pyarrow.parquet")
    table = pa.table({"id": range(40), "wide": [random.randbytes(1000) for _ in range(40)]})
    parquet.write_table(table, file := tmp_path / "t.parquet", row_group_size=5)
    monkeypatch.setattr(splitting, "SPLIT_BYTES_MIN", 1 << 10)
    options = {"input": [file], "map_reader": parquet_reader}
    first = run.failed(map=lambda batch, params: [(0, 1)], reduce=failing_at(0), **options)
    cached = spec_of(run.cluster, cache=True, **options).splits
    monkeypatch.setattr(Cluster, "slots", lambda _: 7)
    (job := run(resume=first, map=lambda batch, params: [], **options)).wait()
    assert reused(job)[0] == job.status().inputs == 4
    assert spec_of(run.cluster, cache=True, **options).splits == cached


@pytest.mark.parametrize("name", ["log", "table.csv"])
def test_for_the_cache_a_file_keeps_its_chunks_when_all_else_changes(
    cluster, tmp_path, name, monkeypatch
):
    options = {"cache": True} | ({"map_reader": peerdisco.csv_reader} if "." in name else {})
    file = text(tmp_path / name, 5.5, header="key,value\n")
    before = chunks(spec_of(cluster, input=[file], **options), name)
    others = [text(tmp_path / f"other{number}", 0.01, header="k,v\n") for number in range(4)]
    monkeypatch.setattr(Cluster, "slots", lambda _: 1)
    after = chunks(spec_of(cluster, input=[*others, text(file, 3, "a")], **options), name)
    assert 3 <= len(before) < len(after)
    assert before[:-1] == after[: len(before) - 1]


def test_a_tag_that_grows_keeps_the_names_and_ids_of_its_chunks(ddfs, run, tmp_path):
    def cached():
        (job := run(input=["tag://logs"], map=lambda *_: [(0, 1)], cache=True)).wait()
        return job.status().inputs, reused(job)[0]

    monday, tuesday = (text(tmp_path / name, 0.1) for name in ("monday", "tuesday"))
    ddfs.chunk("logs", [monday], reader="lines", chunk_size=30_000)
    count, _ = cached()
    ddfs.chunk("logs", [monday, tuesday], reader="lines", chunk_size=30_000, update=True)
    assert cached() == (2 * count, count)
    ddfs.delete("logs")
    ddfs.chunk("logs", [tuesday, monday], reader="lines", chunk_size=30_000)
    assert cached() == (2 * count, 2 * count)


# Tasks that look alike, and what a client cannot compare.


def sample(line, params):
    if line == "bad":
        raise ValueError(line)
    yield os.urandom(8).hex(), 1


def test_duplicate_inputs_do_not_reuse_the_same_random_output(run):
    first = run.failed(input=["raw://n", "raw://n", "raw://bad", "raw://n"], map=sample)
    job = run(resume=first, input=["raw://n"] * 4, map=sample)
    assert (len(dict(job.result())), reused(job)[0]) == (4, 2)
    fresh, cached = (
        dict(run(input=["raw://n"] * 4, map=sample, cache=True).result()) for _ in "12"
    )
    assert (len(fresh), cached) == (4, fresh)


def test_duplicate_stage_outputs_do_not_share_a_cache_entry_in_the_next_stage(cluster):
    def seed(interface, state, label, records):
        interface.output(0).add("n", 1)

    def draw(interface, state, label, records):
        interface.output(0).add(os.urandom(8).hex(), 1)

    stages = [("split", Stage("seed", process=seed)), ("split", Stage("draw", process=draw))]
    options = {"input": INPUTS, "pipeline": stages, "cache": True}
    fresh, cached = (dict(Job("draws", cluster).run(**options).result()) for _ in "12")
    assert (len(fresh), cached) == (6, fresh)


@pytest.mark.ci
def test_resume_fails_if_partitioned_output_gets_a_different_count(cluster):
    def start(partitions, bad=None, **options):
        def words(interface, state, label, lines):
            for line in lines:
                if line == bad:
                    raise ValueError(line)
                for word in line.split():
                    interface.partitioned_output(partitions).add(word, 1)

        def total(interface, state, label, records):
            for pair in sum_reduce(records, None):
                interface.output(0).add(*pair)

        last = ("group_label", Stage("total", process=total, combine=True))
        stages = [("split", Stage("words", process=words)), last]
        return Job("count", cluster).run(input=INPUTS, pipeline=stages, max_cores=1, **options)

    with pytest.raises(JobError):
        (first := start(2, LINES[4])).wait()
    with pytest.raises(JobError, match=r"partitioned_output\(2\).* got 3.*recompute_from='words'"):
        start(3, resume=first).wait()
    for job in (start(2, resume=first), start(3, resume=first, recompute_from="words")):
        assert sorted(job.result()) == sorted(COUNTS.items())


def test_tasks_that_pass_several_numbers_to_partitioned_output_can_be_resumed(cluster):
    def start(bad=None, **options):
        def scatter(interface, state, label, lines):
            for line in lines:
                if line == bad:
                    raise ValueError(line)
                for partitions in (2, 3):
                    interface.partitioned_output(partitions).add(line, partitions)

        stages = [("split", Stage("scatter", process=scatter))]
        return Job("mixed", cluster).run(input=INPUTS, pipeline=stages, max_cores=1, **options)

    with pytest.raises(JobError):
        (first := start(LINES[4])).wait()
    assert sorted(start(resume=first).result()) == sorted(start().result())


@pytest.mark.ci
def test_a_resumed_task_repeats_its_warnings(run, tmp_path):
    (file := tmp_path / "latin").write_bytes(b"caf\xe9\n")
    inputs = [file.as_uri(), "raw://bad"]
    time.sleep(0.1)  # a file that has changed just now is read again
    (job := run(resume=run.failed(input=inputs, map=sample), input=inputs[:1], map=sample)).wait()
    assert reused(job)[0] == 1
    assert any("is not valid UTF-8" in text for _, (_, _, text) in job.events())


def test_a_kill_deletes_temporary_results_at_once(run, nodes):
    (job := run(temporary=True)).wait()
    assert has_segments(nodes, job)
    job.kill()
    until(lambda: not has_segments(nodes, job))


def test_a_cached_output_names_the_node_that_has_its_file(run, nodes):
    (job := run(cache=True)).wait()
    spec = parse(run.cluster.job_pack(job.name)).spec
    entries = nodes[0].do(nodes[0].node.entries.read, cache_tag(spec, 0))
    assert [bool(one.node) for one in entries.values()] == [True] * len(INPUTS)


@pytest.mark.ci
def test_resume_is_refused_if_an_attribute_used_by_the_partition_method_changed(cluster, tmp_path):
    class Shifted(Job):
        shift, unrelated = 0, 0

        def shifted(self, key):
            return sum(ord(letter) + self.shift for letter in key)

        def partition(self, key, partitions, params):
            return self.shifted(key) % partitions

    def start(bad=None, **options):
        words = counting(tmp_path / "calls", bad)
        return Shifted("count", cluster).run(
            input=INPUTS, map=words, reduce=sum_reduce, partitions=2, max_cores=1, **options
        )

    with pytest.raises(JobError):
        (first := start(LINES[4])).wait()
    Shifted.unrelated = 1
    assert sorted(start(resume=first).result()) == sorted(COUNTS.items())
    Shifted.shift = 1
    with pytest.raises(BadJob, match="a partition function, but not the same"):
        start(resume=first)
