"""`peerdisco cache`, on what real jobs have stored."""

import json
import re
import uuid
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import pytest

from peerdisco import DDFS, Job, JobError, Refused
from peerdisco.client.resolve import find
from peerdisco_dht import Quota, QuotaKind

WORDS = ["may", "june", "july"]
INPUTS = [f"raw://{word}" for word in WORDS]


def drawn(line, params):
    """Another value each time that it is computed."""
    if line.strip() == "bad":
        raise ValueError(line)
    yield line.strip(), uuid.uuid4().hex


def same(records, params):
    return sorted(records)


@pytest.fixture
def name(request, run_there):
    yield request.node.name[-40:]
    assert run_there("cache", "drop", "--all").exit_code == 0


def start(name, inputs=INPUTS, **options):
    return Job(name).run(input=inputs, map=drawn, reduce=same, params=name, **options)


def cached(name, **options):
    return dict(start(name, cache=True, **options).result())


def computed_again(before, after):
    return [word for word in WORDS if before[word] != after[word]]


def listed(run, *arguments):
    return json.loads(run("cache", "list", "--json", *arguments).stdout)["stages"]


def test_stages_are_listed_with_their_entries_and_expiry(run_there, name):
    cached(name, cache_for=3600, owner="ada@here")
    cached("other")
    rows = sorted(line.split("\t") for line in run_there("cache", "list", name).stdout.splitlines())
    assert [row[:4] for row in rows] == [
        [name, "map", "cache", "3"],
        [name, "reduce", "cache", "1"],
    ]
    for stage in listed(run_there, "--owner", "ada@here"):
        assert stage["jobs"] == [name]
        assert stage["bytes"] > 0
        assert stage["expires_at"] == pytest.approx(stage["used_at"] + 3600, abs=1)
    assert len(listed(run_there)) == 4


@pytest.mark.quick
def test_a_full_miss_says_what_has_changed_and_the_old_cache_is_marked(run_there, name, capsys):
    cached(name)
    Job(name).run(input=INPUTS, map=drawn, reduce=same, params=2, cache=True).wait(show=True)
    shown = capsys.readouterr().err
    assert "ready, 0 tasks reused, 4 run" in shown
    assert re.search("Changed in stage map since job .*: params", shown)
    rows = [line.split("\t") for line in run_there("cache", "list", name).stdout.splitlines()]
    assert [row[2] for row in rows] == ["cache", "cache", "old cache", "old cache"]


def test_only_what_was_dropped_is_computed_again(run_there, name):
    before = cached(name)
    june = next(one.task for one in find(None).tasks(start(name).name).tasks if "june" in one.input)
    job = start(name, cache=True)
    assert dict(job.result()) == before
    for arguments, words in (
        ([job.name, "--task", str(june)], ["june"]),
        ([name, "--input", "ju"], ["june", "july"]),
        ([name, "--stage", "reduce"], []),
        ([name, "--stage", "reduce", "--task", "0"], []),
        ([name, "--stage", "map"], WORDS),
        ([name], WORDS),
        (["--all"], WORDS),
    ):
        done = run_there("cache", "drop", *arguments)
        assert done.stdout.startswith("dropped "), done.output
        after = cached(name)
        assert computed_again(before, after) == words, arguments
        before = after


def test_entries_outlive_the_purge_of_their_jobs_and_a_drop_frees_their_space(
    run_there, whole_node, name
):
    def blobs():
        return {blob for blob, _ in whole_node.do(whole_node.node.storage.blobs.list_local)}

    others = blobs()
    results = []
    for _ in range(2):
        job = start(name, cache=True)
        results.append(dict(job.result()))
        job.purge()
    assert results[0] == results[1]
    assert len(blobs() - others) == 4
    assert json.loads(run_there("cache", "drop", name, "--json").stdout)["entries"] == 4
    assert blobs() <= others


@pytest.mark.quick
def test_what_a_failed_job_keeps_is_listed_and_dropped(run_there, whole_node, name):
    job = start(name, [*INPUTS, "raw://bad"], max_cores=1)
    with pytest.raises(JobError):
        job.wait()
    whole_node.do(whole_node.node.api.jobs.resumable_stages, job.name)  # waits until they are kept
    [stage] = listed(run_there, name)
    assert (stage["jobs"], stage["kept_for"], stage["entries"]) == ([job.name], "resume", 3)
    assert run_there("cache", "drop", job.name, "--input", "may").stdout.startswith(
        "dropped 1 entry"
    )
    assert run_there("cache", "drop", job.name).stdout.startswith("dropped 2 entries of 1 stage")
    assert listed(run_there) == []


@pytest.mark.quick
def test_over_a_quota_a_job_succeeds_and_warns_once(run_there, whole_node, name, capsys):
    quotas = whole_node.node.storage.quotas
    whole_node.do(quotas.set, Quota(QuotaKind.OWNER, "ben@here", 1))
    job = start(name, cache=True, owner="ben@here")
    assert sorted(dict(job.result())) == sorted(WORDS)
    assert capsys.readouterr().err.count("are not cached, since") == 1
    whole_node.do(quotas.remove, QuotaKind.OWNER, "ben@here")
    events = run_there("job", "events", job.name).stdout
    assert events.count("quota of owner 'ben@here' exceeded") == 1, events
    assert listed(run_there) == []


@pytest.mark.quick
def test_clients_cannot_read_what_is_cached_of_a_protected_tag(run_there, name, tmp_path):
    (tmp_path / "words").write_text("may\n")
    DDFS(token="s3cret").chunk(name, [tmp_path / "words"])
    inputs = [f"tag://token:s3cret@localhost/{name}"]
    assert cached(name, inputs=inputs) == cached(name, inputs=inputs)
    stages = listed(run_there)
    assert len(stages) == 2
    for stage in stages:
        with pytest.raises(Refused, match="token"):
            DDFS().urls(stage["tag"])


@pytest.mark.quick
def test_an_ambiguous_drop_request_deletes_nothing(run_there, whole_node, name):
    (job := start(name, cache=True)).wait()
    for arguments, message in (
        ([job.name], "belongs to all jobs named"),
        (["@"], "belongs to all jobs named"),
        ([], "name a job"),
        ([""], "name a job"),
        ([name, "--all"], "name a job"),
        (["unknown"], "nothing like that"),
        (["unknown", "--task", "0"], "no job is named"),
        ([name, "--stage", "mop"], "nothing like that"),
        ([name, "--stage", "mop", "--task", "0"], "has not run a stage 'mop'"),
        ([name, "--task", "3"], "no such task"),
        ([name, "--input", "april"], "no task with 'april'"),
        ([name, "--input", ""], "must not be empty"),
        ([name, "--input", "may", "--task", "0"], "either a task or an input"),
    ):
        done = run_there("cache", "drop", *arguments)
        assert done.exit_code != 0
        assert message in done.stderr
    for query in ("", "job=", f"job={name}&stages=map", "all=0", "all=1&task=0"):
        url = f"http://{whole_node.address}/api/v1/cache?{query}"
        with pytest.raises(HTTPError, match="400") as refusal:
            urlopen(Request(url, method="DELETE", headers={"X-Peerdisco": "1"}))
        refusal.value.close()
    assert sum(stage["entries"] for stage in listed(run_there)) == 4
