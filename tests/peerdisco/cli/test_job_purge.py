"""Finding what fills the disks, and purging many jobs: by hand and by retention."""

import json
import logging
import os
import pty
import subprocess
import sys
import time
from dataclasses import replace
from io import BytesIO

import msgspec
import pytest

from peerdisco import DDFS, Job, JobError, connect, result_iterator
from peerdisco.errors import PeerdiscoError
from peerdisco.node.api.jobs.jobs import JobsApi
from peerdisco.node.coordination import JobPhase, ListedJob
from peerdisco.node.coordination.catalog.archive import Archive
from peerdisco.node.coordination.catalog.job_records import JobRecords
from peerdisco.node.coordination.catalog.listing import Listing
from peerdisco.node.coordination.cleanup.retention import Limits, expired
from peerdisco.node.coordination.cleanup.stray_uploads import StrayUploads
from peerdisco.node.coordination.state.record_messages import JobRecord, RecordState
from peerdisco.node.coordination.state.status_messages import JobSummaries
from peerdisco.node.status.facts import CLOCK_KEY, NodeClock
from peerdisco_common.codec import encode
from peerdisco_common.urls import JOB_TAG
from tests.whole_node import WholeNode, two_nodes

DAY_S = 86400


def echo(line, params):
    yield line, 1


def broken(line, params):
    raise ValueError("no such column")


def waiting(line, params):
    while not os.path.exists(params):
        time.sleep(0.02)
    yield line, 1


class Jobs:
    """Makes jobs on two nodes."""

    def __init__(self, nodes):
        self.node, self.cluster = nodes[0], connect(nodes[0].address)
        self.retention = self.node.node.retention

    def start(self, name, inputs=None, **options):
        options = {"input": inputs or [f"raw://{name}"], "map": echo, **options}
        return Job(name, self.cluster).run(**options)

    def archived(self, job):
        self.node.do(self.node.node.coordination.jobs._wait_until_over, job.name)
        return job.name

    def ready(self, name, **options):
        job = self.start(name, **options)
        job.wait(show=False)
        return self.archived(job)

    def names(self):
        return sorted(job.name.partition("@")[0] for job in self.cluster.all_jobs())

    def sweep(self):
        self.node.do(self.retention.sweep)
        return self.cluster.retention()


@pytest.fixture
def jobs(nodes):
    made = Jobs(nodes)
    yield made
    made.cluster.set_retention()


@pytest.fixture
def mixed(jobs, tmp_path):
    """A job in each state."""
    text = tmp_path / "text"
    text.write_text(os.urandom(50_000).hex())
    jobs.ready("etl-good", input=[str(text)], owner="ann@desk")
    failed = jobs.start("etl-bad", map=broken, owner="bob@desk")
    with pytest.raises(JobError):
        failed.wait(show=False)
    killed = jobs.start("stopped", map=waiting, params=str(tmp_path / "never"))
    killed.kill()
    jobs.archived(failed)
    jobs.archived(killed)
    jobs.start("etl-busy", map=waiting, params=str(tmp_path / "never"))


def plain(result):
    assert 0 == result.exit_code, result.output
    return sorted(line.partition("@")[0].split()[-1] for line in result.stdout.splitlines())


@pytest.mark.quick
@pytest.mark.usefixtures("mixed")
def test_jobs_are_found_by_state_owner_and_name_with_sizes_and_reasons(run, monkeypatch):
    assert ["etl-bad"] == plain(run("job", "list", "--state", "failed"))
    assert ["stopped"] == plain(run("job", "list", "--state", "killed"))
    assert ["etl-bad", "stopped"] == plain(run("job", "list", "--state", "dead"))
    assert ["etl-busy", "etl-good"] == plain(run("job", "list", "--state=active", "--state=ready"))
    assert ["etl-good"] == plain(run("job", "list", "--owner", "ann"))
    assert [] == plain(run("job", "list", "--owner", "an"))
    assert ["etl-bad", "etl-busy"] == plain(run("job", "list", "--name", "L-B"))
    assert ["etl-bad"] == plain(run("job", "list", "etl", "--state", "dead", "--limit", "1"))
    short = run("job", "list", "etl-bad").stdout.rstrip("\n").split("\t")
    assert ("dead", 6) == (short[1], len(short))
    long = run("job", "list", "etl-bad", "--long").stdout.split("\t")
    assert "failed" == long[1]
    assert "no such column" in long[7]
    [good] = json.loads(run("job", "list", "etl-good", "--json").stdout)
    tags = [f"disco:{kind}:{good['name']}" for kind in ("job", "input")]
    held = [json.loads(run("ddfs", "du", tag, "--json").stdout)["bytes"] for tag in tags]
    assert min(held) > 50_000
    assert sum(held) == good["bytes"]

    assert ["etl-busy", "etl-good"] == plain(run("job", "list", "--state=running", "--state=done"))
    monkeypatch.setattr("click.testing._NamedTextIOWrapper.isatty", lambda _: True)
    monkeypatch.setenv("NO_COLOR", "1")
    rows = [line.split("\t") for line in run("job", "list").stdout.splitlines()]
    words = {"etl-busy": "running", "etl-good": "done", "etl-bad": "failed", "stopped": "killed"}
    assert words == {row[0].partition("@")[0]: row[1] for row in rows}
    assert "\nkilled, submitted" in run("job", "show", "@?stopped").stdout
    assert "Keeping 1 running job" in run("job", "purge", "etl-*", "--dry-run").stderr


@pytest.mark.ci
@pytest.mark.usefixtures("mixed")
def test_many_jobs_are_purged_but_active_ones_only_on_request(run, jobs):
    everything = jobs.names()
    dry = run("job", "purge", "etl-*", "--dry-run")
    assert ["etl-bad", "etl-good"] == plain(dry)
    assert "Keeping 1 active job" in dry.stderr
    assert ["etl-busy"] == plain(run("job", "purge", "@", "--dry-run"))
    assert [] == plain(run("job", "purge", "--older-than", "1h"))
    assert [] == plain(run("job", "purge", "etl-*[0-9]*"))  # only the ids have digits
    assert ["etl-bad"] == plain(run("job", "purge", "*bad@*[0-9]*", "--dry-run"))
    for wrong in ([], ["--owner", ""], ["*", "--owner", ""], ["--older-than", "7"], ["x@1", "*"]):
        assert run("job", "purge", *wrong).exit_code != 0
    assert everything == jobs.names()
    assert ["etl-bad"] == plain(run("job", "purge", "--state", "failed"))
    assert ["etl-good"] == plain(run("job", "purge", "etl-g??d", "--older-than", "0s"))
    assert ["stopped"] == plain(run("job", "purge", "*"))
    assert ["etl-busy"] == plain(run("job", "purge", "*", "--state", "active"))
    assert [] == jobs.names()


@pytest.mark.quick
def test_the_age_of_a_job_counts_from_its_end(run, jobs, monkeypatch):
    jobs.ready("long")
    whole = JobsApi.list

    async def begun_yesterday(api, **asked):
        page = await whole(api, **asked)
        early = time.time() - DAY_S
        rows = tuple(msgspec.structs.replace(job, submitted_at=early) for job in page.jobs)
        return msgspec.structs.replace(page, jobs=rows)

    monkeypatch.setattr(JobsApi, "list", begun_yesterday)
    assert [] == plain(run("job", "purge", "--older-than", "1h"))
    assert ["long"] == plain(run("job", "purge", "--older-than", "0s"))


def test_a_bulk_purge_asks_for_confirmation_on_a_terminal(jobs):
    name = jobs.ready("old")
    for answer, left in ((b"\n", ["old"]), (b"y\n", [])):
        ours, theirs = pty.openpty()
        os.write(ours, answer)
        command = [sys.executable, "-m", "peerdisco", "job", "purge", "o*"]
        done = subprocess.run(
            [*command, "--peer", jobs.node.address],
            stdin=theirs,
            capture_output=True,
            text=True,
            check=False,
        )
        os.close(ours)
        os.close(theirs)
        assert name in done.stderr
        assert "Purge 1 job with" in done.stderr
        assert left == jobs.names()


@pytest.mark.ci
def test_a_job_that_became_needed_before_the_answer_is_spared(jobs):
    name, _ = jobs.ready("old"), jobs.ready("other")
    ours, theirs = pty.openpty()
    command = [sys.executable, "-m", "peerdisco", "job", "purge", "o*", "--peer", jobs.node.address]
    with subprocess.Popen(command, stdin=theirs, stderr=subprocess.PIPE, text=True) as purge:
        assert "ready" in purge.stderr.readline()
        DDFS(jobs.cluster).tag("link", [[f"tag://disco:job:{name}"]])
        os.write(ours, b"y\n")
        said = purge.stderr.read()
    os.close(ours)
    os.close(theirs)
    assert f"Keeping {name}: the tag link" in said
    assert ["old"] == jobs.names()


@pytest.mark.parametrize("command", ["purge", "kill", "show"])
def test_an_empty_name_is_refused_before_anything_changes(run, jobs, command):
    others = [jobs.ready("old")] if command == "purge" else []
    assert "the name of a job is empty" in run("job", command, *others, "").stderr
    assert len(others) == len(jobs.names())


@pytest.mark.quick
def test_retention_is_off_until_set_and_keeps_what_was_saved(run, jobs, nodes, monkeypatch, caplog):
    saved, tagged = jobs.ready("saved", save=True), jobs.ready("tagged")
    DDFS(jobs.cluster).tag("mine", jobs.cluster.job(tagged).results)
    jobs.ready("newest")
    jobs.sweep()
    assert "retention is off" in run("job", "retention", "show").stdout
    assert 2 == run("job", "retention", "set").exit_code
    assert "above 0" in run("job", "retention", "set", "--max-age", "0s").stderr
    assert 0 == run("job", "retention", "set", "--max-age", "1h", "--max-jobs", "1").exit_code
    assert 3600 == connect(nodes[1].address).retention().max_age_s
    assert 0 == jobs.sweep().purged, "their clients may still be reading"
    monkeypatch.setattr(jobs.retention, "_config", replace(jobs.retention._config, grace_s=0))
    with caplog.at_level(logging.INFO):
        jobs.sweep()
    assert ["newest"] == jobs.names()
    assert f"job_purged job={saved}" in caplog.text
    assert "2 jobs purged" in run("job", "retention", "show").stdout
    for tag, word in ((f"disco:results:{saved}", "saved"), ("mine", "tagged")):
        assert [(word, 1)] == list(result_iterator([f"tag://{tag}"], peer=jobs.cluster))
    assert "retention is off" in run("job", "retention", "off").stdout


@pytest.mark.quick
def test_a_job_is_kept_while_other_jobs_or_tags_need_it(run, jobs, tmp_path):
    gate, ddfs = tmp_path / "gate", DDFS(jobs.cluster)
    stored = jobs.cluster.job(jobs.ready("stored")).results
    kept = jobs.start("temporary", temporary=True).wait(show=False)
    ddfs.tag("link", [[f"tag://disco:job:{jobs.ready('linked')}"]])
    jobs.ready("unused")
    reader = jobs.start("reader", [*stored, *kept], map=waiting, params=str(gate))
    dry = run("job", "purge", "*", "--dry-run")
    assert ["unused"] == plain(dry)
    assert f"job {reader.name} needs it" in dry.stderr
    assert "the tag link links to it" in dry.stderr
    jobs.cluster.set_retention(max_age_s=1e-3)
    assert 3 == jobs.sweep().spared
    assert ["linked", "reader", "stored", "temporary"] == jobs.names()
    gate.touch()
    assert 2 == len(list(result_iterator(reader.wait(show=False), peer=jobs.cluster)))
    jobs.archived(reader)
    ddfs.delete("link")
    jobs.sweep()
    assert [] == jobs.names()


@pytest.mark.quick
def test_a_job_that_is_being_resumed_is_spared(jobs, tmp_path):
    gate, inputs = tmp_path / "gate", ["raw://a", "raw://b"]

    def reduce(pairs, params):
        yield from waiting("done", params)

    first = jobs.start("first", inputs, reduce=reduce, params=str(gate))
    while jobs.cluster.job(first.name).stages[0].done < len(inputs):
        time.sleep(0.02)
    first.kill()
    jobs.archived(first)
    jobs.start("second", inputs, reduce=reduce, params=str(gate), resume=first.name)
    jobs.cluster.set_retention(max_age_s=1e-3)
    assert 1 == jobs.sweep().spared
    assert ["first", "second"] == jobs.names()


@pytest.mark.quick
def test_nothing_is_purged_on_an_incomplete_list_or_a_wrong_clock(run, jobs, monkeypatch):
    jobs.ready("old")
    jobs.cluster.set_retention(max_age_s=1e-3)
    names, membership = Archive.names, jobs.node.node.membership

    async def some(archive, prefix):
        return (await names(archive, prefix))[0], False

    with monkeypatch.context() as patched:
        patched.setattr(Archive, "names", some)
        assert "cannot list all jobs" in jobs.sweep().problem
        assert "none was purged" in run("job", "purge", "*").stderr
    jobs.node.do(membership.set_metadata, CLOCK_KEY, encode(NodeClock(900)))
    problem = jobs.sweep().problem
    jobs.node.do(membership.set_metadata, CLOCK_KEY, encode(NodeClock(0)))
    assert "Clocks are out of sync" in problem
    with monkeypatch.context() as patched:
        ahead = replace(jobs.retention._ports, wall_time=lambda: time.time() + 365 * DAY_S)
        patched.setattr(jobs.retention, "_ports", ahead)
        for _ in range(2):
            assert "jumped ahead" in jobs.sweep().problem
    assert ["old"] == jobs.names()
    assert 1 == jobs.sweep().purged, "the clock is right again"


@pytest.mark.ci
def test_a_job_expires_only_if_both_its_name_timestamp_and_its_end_time_are_old():
    now = 0x705 * 10**6
    ended = [ListedJob(name, "", JobPhase.READY, 1.0, 2.0) for name in ("a@705:0:0", "b@1:0:0")]
    assert ["b@1:0:0"] == list(expired(ended, Limits(DAY_S), now, 0))


@pytest.mark.quick
def test_du_ranks_prefixes_and_counts_a_blob_once_in_each(run, jobs):
    ddfs = DDFS(jobs.cluster)
    sizes = {"a": 1, "a:x": 10, "a:y:1": 300, "a:y:2": 300, "a-b": 20, "b:z": 300, "c:": 400}
    for tag, size in sizes.items():
        ddfs.push(tag, [(BytesIO(bytes(size)), "file")])

    def du(*arguments):
        return [line.split("\t") for line in run("ddfs", "du", *arguments).stdout.splitlines()]

    assert [
        ["400 B", "1", "c:*"],
        ["310 B", "3", "a:*"],
        ["300 B", "1", "b:*"],
        ["20 B", "1", "a-b"],
        ["1 B", "1", "a"],
    ] == du("--by-prefix")
    assert [["10 B", "1", "a:x"], ["300 B", "2", "a:y:*"]] == du("-p", "a:", "--sort", "name")
    assert [["310 B", "3", "a:*"]] == du("-p", "a", "--limit", "1")
    assert [] == du("-p", "none:")
    assert [["731 B", "5", "7", "*"]] == du()
    ddfs.delete("c:")
    assert "a:*" == du("-p")[0][2], "the command counts anew"
    page = jobs.cluster.tag_tree(sort="name", first=1, limit=2)
    assert (["a-b", "a:"], 3, 4) == ([row.name for row in page.rows], page.next, page.total)
    assert (331, 6) == (page.bytes, page.tags)
    assert run("ddfs", "du", "-p", "no/name").exit_code != 0


def test_a_node_applies_retention_automatically():
    node = WholeNode(settings={"retention.sweep_interval_s": 0.05})
    try:
        jobs = Jobs([node])
        jobs.ready("old")
        jobs.cluster.set_retention(max_age_s=1e-3)
        deadline = time.monotonic() + 60
        while jobs.names():
            assert time.monotonic() < deadline, jobs.cluster.retention()
            time.sleep(0.05)
    finally:
        node.close()


@pytest.mark.ci
def test_a_job_that_is_being_submitted_holds_up_no_purge(run, jobs, monkeypatch):
    for name in ("old", "first", "second"):
        jobs.ready(name)
    reports = Listing._collect_reports

    async def with_a_new_job(listing, **options):
        new = ListedJob("new@1:2:3", "", JobPhase.ACTIVE, 0.0)
        return [*await reports(listing, **options), JobSummaries((new,))]

    async def keep(*_):
        """Its record would say that it is active."""

    monkeypatch.setattr(Listing, "_collect_reports", with_a_new_job)
    monkeypatch.setattr(Listing, "_drop_purged", keep)
    assert not run("job", "list").stderr
    assert "none was purged" in run("job", "purge", "--state", "running").stderr
    assert ["first"] == plain(run("job", "purge", "f*", "none*"))
    assert ["second"] == plain(run("job", "purge", "s*", "--state", "done"))
    jobs.cluster.set_retention(max_age_s=1e-3)
    assert 1 == jobs.sweep().purged


@pytest.mark.ci
def test_jobs_are_purged_together(jobs):
    names = [jobs.ready(name) for name in ("one", "two", "three")]
    jobs.cluster.append(f"disco:job:oob:{names[0]}", [["raw://a"]])
    jobs.cluster.purge_all([*names[:2], names[0], *(f"unknown@1:2:{n}" for n in range(70))])
    with pytest.raises(TypeError, match="a list of names"):
        jobs.cluster.purge_all(names[2])
    assert ["three"] == jobs.names()
    assert (f"disco:job:{names[2]}",) == jobs.cluster.tags(prefix="disco:").names


@pytest.mark.quick
def test_uploads_without_a_job_are_deleted_by_the_second_check(jobs, tmp_path):
    (tmp_path / "text").write_text("a\n")
    kept = f"disco:input:{jobs.ready('kept', inputs=[str(tmp_path / 'text')])}"
    stray, growing = "disco:input:never@1:2:3", "disco:input:later@1:2:3"
    uploads = StrayUploads(jobs.retention._ports, interval_s=0.0)
    for tag in (stray, own := "disco:input:weather"):
        jobs.cluster.append(tag, [["raw://a"]])
    for left in ({kept, own, stray, growing}, {kept, own, growing}):
        jobs.cluster.append(growing, [["raw://a"]])
        jobs.node.do(uploads.sweep)
        assert left == set(jobs.cluster.tags(prefix="disco:input:").names)
    assert stray in jobs.cluster.tags(deleted=True).names


@pytest.mark.quick
def test_the_status_says_when_ended_jobs_fill_disks_without_retention(run, jobs, monkeypatch):
    watch, advice = jobs.retention._update_warning, "`peerdisco job retention set --max-age 30d`"

    def wait_for_status(*, has_advice):
        """The command may ask the other node, which hears of the warning through gossip."""
        deadline = time.monotonic() + 60
        while (advice in run("status").stdout) != has_advice:
            assert time.monotonic() < deadline, run("status").stdout
            time.sleep(0.05)

    jobs.ready("old")
    jobs.node.do(watch, True)
    assert advice not in str(jobs.node.do(jobs.node.node.api.cluster.status).notices)
    jobs.node.do(watch, False)
    with monkeypatch.context() as small_disks:
        small_disks.setattr(watch.__self__, "_disk_bytes", lambda: 1000)
        jobs.node.do(watch, True)
        wait_for_status(has_advice=True)
    jobs.node.do(watch, False)
    wait_for_status(has_advice=False)


@pytest.mark.ci
def test_a_purged_name_is_refused_until_it_is_forgotten_and_then_is_a_new_job(monkeypatch):
    monkeypatch.setattr("peerdisco.client.job.unique_job_name", lambda _: "same@1:2:3")

    def forget():
        node = nodes[0]
        for _ in range(2):
            node.do(node.node.storage.tombstone_collector.collect, node.node.layout_group.change)

    def result(word, node):
        job = Job("same", connect(node.address)).run(input=[f"raw://{word}"], map=echo)
        job.wait(show=False)
        jobs.archived(job)
        urls = [connect(one.address).job(job.name).results for one in nodes]
        return [list(result_iterator(one, peer=jobs.cluster)) for one in urls]

    with two_nodes() as nodes:
        jobs = Jobs(nodes)
        assert [[("first", 1)]] * 2 == result("first", nodes[1])
        jobs.cluster.purge("same@1:2:3")
        with pytest.raises(PeerdiscoError, match="already exists"):
            result("first", nodes[1])
        forget()
        assert [[("second", 1)]] * 2 == result("second", nodes[0])


@pytest.mark.quick("False-0")
@pytest.mark.parametrize(("is_restored", "left"), [(False, 0), (True, 1)])
def test_a_purge_clears_the_parts_of_a_forgotten_job_unless_it_may_be_foreign(
    jobs, tmp_path, monkeypatch, is_restored, left
):
    pytest.importorskip("fsspec")
    options = {"output": tmp_path.as_uri(), "output_format": "csv", "retries": 0, "max_cores": 1}

    def number(line, params):
        yield int(line), 1

    def failed(**more):
        job = jobs.start("parts", ["raw://1", "raw://x"], map=number, **options, **more)
        assert job.exception()
        return jobs.archived(job)

    first = failed()
    second = failed(resume=first)
    jobs.cluster.purge(first)
    assert 1 == len(list(tmp_path.glob("_temporary/*/*")))
    read, missing = JobRecords.read, (first, second) if is_restored else (first,)

    async def read_but_missing(records, job):
        return None if job in missing else await read(records, job)

    monkeypatch.setattr(JobRecords, "read", read_but_missing)
    jobs.cluster.purge(second)
    assert left == len(list(tmp_path.glob("_temporary/*/*")))


@pytest.mark.ci
@pytest.mark.parametrize("has_record", [False, True])
def test_a_job_whose_archive_is_missing_is_purged_by_its_name(jobs, run, has_record):
    name = f"orphan@707:17fc5:{has_record:d}0"
    storage = jobs.node.node.storage
    jobs.node.do(storage.tags.record, JOB_TAG + name, [("blob:b3-" + "5" * 64,)], owner=name)
    assert ["orphan"] == plain(run("job", "list"))
    if has_record:
        record = JobRecord(RecordState.DONE, (), b"")
        jobs.node.do(JobRecords(storage.registers).create, name, record)
        assert "its archive is missing; `job purge` removes it" in run("job", "show", name).output
    assert "unknown job" in run("job", "purge", name[:-1]).output
    assert ["orphan"] == plain(run("job", "purge", name))
    assert [] == jobs.names()
