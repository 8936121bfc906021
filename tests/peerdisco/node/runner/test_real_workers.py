"""The runner on the real machine: what only real processes and real files can show."""

import os
import signal
import time
from contextlib import AsyncExitStack, suppress
from dataclasses import replace

import pytest
import pytest_asyncio

from peerdisco import functions
from peerdisco.host.machine import host_machine
from peerdisco.machine import SameInstallation
from peerdisco.messages import Input
from peerdisco.spec.messages.task_messages import ErrorKind
from peerdisco.spec.reports.warning_texts import NOT_CACHED
from tests.peerdisco.node.runner.cached_jobs import Jobs, why, words
from tests.peerdisco.node.runner.conftest import STORAGE_NODE, Runners, serving, until

pytestmark = pytest.mark.asyncio(loop_scope="module")
RAW = [Input(("raw://x",))]


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def jobs(tmp_path_factory):
    """Jobs on one `node`. Its clock is ahead, so that no file has changed just now."""
    async with AsyncExitStack() as stack:
        root, jobs = tmp_path_factory.mktemp("node"), Jobs(Runners(stack), None)
        machine = replace(
            stack.enter_context(host_machine(root, durable=False, has_environments=False)),
            installation=SameInstallation(),
            wall_time=lambda: jobs.wall_time(),
            memory_levels=tuple,
        )
        jobs.wall_time = lambda: time.time() + 10
        jobs.node = jobs.world.ddfs = await jobs.world.start(STORAGE_NODE, machine, port=0)
        jobs.node.add_entries = jobs.add
        yield jobs


async def begin(jobs, **options):
    """Go on with other functions, and an empty cache."""
    jobs.pack, jobs.entries = await jobs.world.pack(options), []
    return jobs.node


async def test_a_workers_death_is_noticed_although_its_forked_child_lives(jobs):
    def killed_beside_a_child(line, params):
        print("my last line", flush=True)
        if os.fork() == 0:
            time.sleep(600)
            os._exit(0)
        os.kill(os.getpid(), signal.SIGKILL)

    node = await begin(jobs, map=killed_beside_a_child)
    lost = await node.runner.run(jobs.world.assignment(jobs.pack, "map", RAW))
    assert lost.error.kind is ErrorKind.WORKER_LOST
    assert "SIGKILL" in lost.error.message
    assert "my last line" in lost.error.traceback


@pytest.mark.ci
async def test_printed_lines_arrive_while_a_task_runs_and_cancelling_kills_it(jobs):
    def endless(line, params):
        print(os.getpid())
        time.sleep(600)

    node, printed = await begin(jobs, map=endless), {}
    async with serving(node.runner.run(jobs.world.assignment(jobs.pack, "map", RAW))):
        await until(lambda: printed.update(node.runner.printed("job@1")) or printed)
        assert {} == node.runner.printed("job@1")
    [(pid,)] = printed.values()
    with pytest.raises(ProcessLookupError):
        await until(lambda: os.kill(int(pid), 0))


@pytest.mark.ci
async def test_a_file_url_is_a_file_of_the_nodes_own_disk(jobs, tmp_path):
    node = await begin(jobs, map=words)
    (tmp_path / "own file.txt").write_text("a a\n")
    good, bad = [Input((f"file://{tmp_path}/{name}",)) for name in ("own%20file.txt", "none.txt")]
    outcome = await jobs.run(node, [good], final=True, cached=False)
    assert [("a", 1), ("a", 1)] == await jobs.world.results(outcome)
    error = (await node.runner.run(jobs.world.assignment(jobs.pack, "map", [bad]))).error
    assert (ErrorKind.INPUT, bad.urls[0]) == (error.kind, error.input)


@pytest.mark.quick
async def test_a_changed_side_result_is_a_cache_miss(jobs):
    def getting(line, params):
        with suppress(Exception):  # it is missing
            functions.get("key")
        return []

    async def side_result(assignment, key):
        return found

    node, found = await begin(jobs, map=getting), None
    node.side_result = side_result
    await jobs.run(node)
    assert (await jobs.run(node)).made_by
    found = b"of a task of the same stage"
    assert "a side result" in why(await jobs.run(node))


@pytest.mark.quick("file")
@pytest.mark.parametrize("scheme", ["file", "local"])
async def test_a_file_is_restored_until_it_is_rewritten(jobs, tmp_path, scheme):
    """Even with its size and its time of modification, as by `cp -p`."""
    if scheme != "file":
        pytest.importorskip("fsspec")
    node, path = await begin(jobs, map=words), tmp_path / "text"
    path.write_text("old\n")
    inputs, before = [Input((f"{scheme}://{path}",))], path.stat()
    await jobs.run(node, inputs, final=True)
    assert (await jobs.run(node, inputs, final=True)).made_by
    while path.stat().st_ctime_ns == before.st_ctime_ns:
        path.write_text("new\n")
        os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns))
    again = await jobs.run(node, inputs, final=True)
    assert "an input has changed" in why(again)
    assert [("new", 1)] == await jobs.world.results(again)


async def test_files_whose_version_is_in_doubt_are_not_cached(jobs, tmp_path, monkeypatch):
    def appending(line, params):
        if line == "first\n":
            with path.open("a") as file:
                file.write("second\n")
        yield line, 1

    path = tmp_path / "text"
    path.write_text("first\n")
    for options, url in (
        ({"map": appending}, path.as_uri()),
        ({"map": words, "schemes": {"own": lambda url: path.open("rb")}}, "own://text"),
        ({"map": words}, "file:///dev/null"),
    ):
        node = await begin(jobs, **options)
        assert "no validator" in why(await jobs.run(node, [Input((url,))]), NOT_CACHED)
        assert [] == jobs.entries
    monkeypatch.setattr(jobs, "wall_time", lambda: path.stat().st_ctime)
    assert "just now" in why(await jobs.run(node, [Input((path.as_uri(),))]), NOT_CACHED)
    assert [] == jobs.entries
