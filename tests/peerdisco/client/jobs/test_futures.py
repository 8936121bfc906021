"""Jobs as futures: their end, their exceptions, and results that are ready before it."""

import asyncio
import os
import socket
import subprocess
import sys
import time
from concurrent import futures
from queue import SimpleQueue

import pytest

from peerdisco import BadJob, Job, JobError, NoCluster, NotFound, Stage, TimedOut, as_completed
from peerdisco.client.jobs.future import original_exception
from peerdisco.client.transport import session
from peerdisco.worker.failure import as_data
from peerdisco_common.rest.jobs import ErrorView


def words(line, params):
    for word in line.split():
        yield word, 1


def wait_for_file(path, params):
    while not os.path.exists(path):
        time.sleep(0.01)
    yield path, 1


@pytest.fixture
def waiting(cluster, tmp_path):
    """Starts jobs that end when a file is there."""
    return lambda name: Job(name, cluster).run(
        input=[f"raw://{tmp_path}/{name}"], map=wait_for_file
    )


@pytest.mark.ci
def test_jobs_support_await_callbacks_and_as_completed(cluster, waiting, tmp_path):
    first, second, third = map(waiting, ("first", "second", "third"))
    told = SimpleQueue()
    second.add_done_callback(told.put)
    assert not second.done()
    with pytest.raises(TimedOut, match="2 of 2 jobs are still running"):
        next(as_completed([first, second], timeout=0.1))
    with pytest.raises(TimeoutError, match="is still running"):
        first.result(timeout=0)
    (tmp_path / "second").touch()
    ended = as_completed([first, second, third])
    assert next(ended) is second
    assert told.get(timeout=60) is second

    async def wait_for_all():
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(first, 0.1)
        assert not first.done()
        (tmp_path / "first").touch()
        records = await first
        return [record async for record in records], await asyncio.gather(second, first)

    streamed, both = asyncio.run(wait_for_all())
    assert [(f"{tmp_path}/first", 1)] == streamed
    assert [[(f"{tmp_path}/{name}", 1)] for name in ("second", "first")] == [*map(list, both)]
    assert next(ended) is first
    assert third.cancel()
    assert next(ended) is third
    assert not first.cancel()


@pytest.mark.ci
def test_the_standard_library_waits_for_jobs_as_for_any_future(cluster, waiting, tmp_path):
    first, second = map(waiting, ("first", "second"))
    with futures.ThreadPoolExecutor(1) as executor:
        other = executor.submit((tmp_path / "second").touch)
        done, running = futures.wait([first, other], 60, futures.FIRST_COMPLETED)
        assert (done, running) == ({other}, {first})
    ended = futures.as_completed([first, second, other])
    assert {next(ended), next(ended)} == {other, second}
    assert futures.wait([second, first], timeout=0) == ({second}, {first})
    (tmp_path / "first").touch()
    assert [first] == list(ended)
    first.run(input=["raw://x"], map=lambda _, params: 1 / 0)
    third = waiting("third")
    done, running = futures.wait([first, third], return_when=futures.FIRST_EXCEPTION)
    assert (done, running) == ({first}, {third}), "it is another job now"
    third.kill()


@pytest.mark.quick
def test_callbacks_come_in_order_and_at_once_after_the_end(waiting, tmp_path, caplog):
    job, called = waiting("job"), SimpleQueue()
    job.add_done_callback(lambda _: 1 / 0)
    for number in range(20):
        job.add_done_callback(lambda _, number=number: called.put(number))
    assert called.empty()
    (tmp_path / "job").touch()
    assert list(range(20)) == [called.get(timeout=60) for _ in range(20)]
    assert "ZeroDivisionError" in caplog.text
    for same in (job, Job(job.name, job.cluster)):
        same.add_done_callback(called.put)
        assert called.get_nowait() is same


def test_a_callback_can_wait_for_another_job(waiting, tmp_path):
    def follow(_):
        second = waiting("second")
        second.add_done_callback(called.put)
        (tmp_path / "second").touch()
        ended.put(called.get(timeout=30) is second)

    called, ended = SimpleQueue(), SimpleQueue()
    waiting("first").add_done_callback(follow)
    (tmp_path / "first").touch()
    assert ended.get(timeout=60)


def test_callbacks_of_jobs_that_have_ended_complete_before_the_program_exits(servers, tmp_path):
    program = f"""
import os, time
from peerdisco import Job

def wait(path, params):
    while not os.path.exists(path):
        time.sleep(0.01)
    return []

job = Job(peer={servers.addresses[0]!r}).run(input=["raw://{tmp_path}/go"], map=wait)
job.add_done_callback(lambda _: (time.sleep(0.3), print("called")))
open("{tmp_path}/go", "w").close()
job.result()
"""
    assert subprocess.check_output([sys.executable, "-c", program], timeout=60) == b"called\n"


def test_a_cancelled_job_raises_what_any_cancelled_future_raises(waiting):
    job, called = waiting("never"), SimpleQueue()
    job.add_done_callback(called.put)
    assert job.cancel()
    assert called.get(timeout=60) is job
    assert (True, True, False, True) == (job.cancelled(), job.done(), job.running(), job.cancel())
    for method in (job.result, job.exception):
        with pytest.raises(futures.CancelledError, match="killed") as caught:
            method()
        assert isinstance(caught.value, JobError), "programs of earlier releases catch this"
    assert futures.wait([job], 60, futures.FIRST_EXCEPTION).done == {job}


@pytest.mark.ci
def test_done_callbacks_do_not_fire_while_the_cluster_is_unreachable(waiting, tmp_path):
    class Away:
        """The cluster, which does not respond to the first requests."""

        def __init__(self, cluster):
            self.cluster, self.failures = cluster, 2

        def job(self, *arguments, **options):
            self.failures -= 1
            if self.failures >= 0:
                raise NoCluster("no node responds")
            (tmp_path / "job").touch()
            return self.cluster.job(*arguments, **options)

    job, called = waiting("job"), SimpleQueue()
    job._inline_job = Away(job.cluster)
    job.add_done_callback(lambda _: called.put((tmp_path / "job").exists()))
    assert called.get(timeout=60)


@pytest.mark.ci
def test_partitions_that_are_ready_come_before_the_others(cluster, tmp_path):
    paths = [tmp_path / name for name in "abc"]
    paths[1].touch()
    job = Job(peer=cluster).run(input=[f"raw://{path}" for path in paths], map=wait_for_file)
    records = iter(job.stream())
    assert (str(paths[1]), 1) == next(records)
    paths[0].touch()
    assert (str(paths[0]), 1) == next(records)
    paths[2].touch()
    assert [(str(paths[2]), 1)] == list(records)
    same = Job(peer=cluster).run(input=["raw://a", "raw://b"], map=lambda line, params: [(1, 1)])
    assert [(1, 1), (1, 1)] == list(same.stream())


class Mistake(Exception):
    """Cannot be pickled: it has more parameters than arguments."""

    def __init__(self, code, line):
        super().__init__(f"code {code}")
        self.code, self.line = code, line


def fail(line, params):
    if line == "b":
        raise Mistake(7, line)
    yield line, 1


@pytest.mark.quick
def test_result_raises_the_original_exception_of_the_task(cluster, tmp_path):
    job = Job(peer=cluster).run(input=["raw://a", "raw://b"], map=fail)
    with pytest.raises(Mistake, match="code 7") as caught:
        job.result()
    assert (7, "b") == (caught.value.code, caught.value.line)
    assert isinstance(caught.value.__cause__, JobError)
    assert "raise Mistake(7, line)" in str(caught.value.__cause__)
    [note] = caught.value.__notes__
    assert f"in map task 1 on node node-a\n  at record 1 of raw://b\n  of job {job.name}" == (
        note.replace("node-b", "node-a")
    )
    assert isinstance(job.exception(), Mistake)
    assert "raise Mistake(7, line)" in str(job.exception().__cause__)
    with pytest.raises(JobError, match="Mistake: code 7"):
        job.wait()
    with pytest.raises(Mistake):
        list(job.stream())

    async def wait():
        await job

    with pytest.raises(Mistake):
        asyncio.run(wait())


def there_and_back(error):
    return original_exception(
        JobError("job", "", ErrorView(kind="user", message="", exception=as_data(error)))
    )


class Closed(OSError):
    def __init__(self, name):
        super().__init__(5, "closed", name)


@pytest.mark.ci
@pytest.mark.parametrize(
    "error",
    [
        KeyError("x"),
        FileNotFoundError(2, "No such file", "x.txt"),
        UnicodeDecodeError("ascii", b"\xff", 0, 1, "ordinal not in range"),
        Closed("x.txt"),
        ModuleNotFoundError("no x", name="x"),
    ],
)
def test_builtin_exceptions_keep_their_attributes_in_a_round_trip(error):
    error.seen = {1: "a"}
    back = there_and_back(error)
    assert (type(error), str(error), error.args) == (type(back), str(back), back.args)
    for name in ("seen", "filename", "name", "reason"):
        assert getattr(error, name, None) == getattr(back, name, None)


@pytest.mark.quick
def test_unpicklable_and_oversized_parts_of_an_exception_are_dropped():
    error = ValueError("x", open(os.devnull))  # noqa: SIM115 - closed below
    error.args[1].close()
    error.line = "y"
    assert str(error) == str(there_and_back(error))
    assert "x" * 10 not in str(there_and_back(ValueError("x" * 100_000)))


@pytest.mark.quick
def test_rebuilding_an_exception_runs_none_of_its_code(monkeypatch):
    class Trap(Exception):
        def __init__(self, *arguments):
            pytest.fail("code has run")

        __new__ = __setstate__ = __setattr__ = __init__

    data = as_data(Exception("x")).replace(b"builtins", b"traps__x")
    assert there_and_back(SystemExit(3)) is None
    monkeypatch.setitem(__import__("sys").modules, "traps__x", type("m", (), {"Exception": Trap}))
    view = ErrorView(kind="user", message="", exception=data)
    assert type(original_exception(JobError("job", "", view))) is Trap


def test_debug_refuses_a_task_of_a_concurrent_stage(cluster):
    def spread(interface, state, label, lines):
        for label in range(2):
            interface.output(label).add("a", 1)

    def fail(interface, state, label, records):
        raise Mistake(7, "a")

    pipeline = [
        ("split", Stage("spread", process=spread)),
        ("group_label", Stage("fail", process=fail), True),
    ]
    job = Job(peer=cluster).run(input=["raw://a"], pipeline=pipeline)
    assert isinstance(job.exception(), Mistake)
    with pytest.raises(BadJob, match="task 1 of the concurrent stage fail has read"):
        job.debug("fail:1")


@pytest.mark.quick
def test_debug_reruns_a_failed_task_locally(cluster, tmp_path):
    def pairs(line, params):
        yield from ((word, 1) for word in line.split())

    def add(records, params):
        for word, count in records:
            if word == params:
                raise Mistake(7, word)
            yield word, count

    (tmp_path / "text").write_text("a b\n")
    job = Job(peer=cluster).run(input=[tmp_path / "text"], map=pairs, reduce=add, params="b")
    assert isinstance(job.exception(), Mistake)
    assert [("a", 1), ("b", 1)] == sorted(job.debug("map:0"))
    for debug in (job.debug, lambda: Job(job.name, cluster).debug("reduce:0", trusted=True)):
        with pytest.raises(Exception, match="code 7") as caught:
            debug()
        assert "add" == caught.traceback[-1].name
        assert "in reduce task 0, at record 2 of the output of task 0" in caught.value.__notes__[0]
    with pytest.raises(BadJob, match="this program has not submitted"):
        Job(job.name, cluster).debug()
    with pytest.raises(BadJob, match=r"has no task 'maps:1': .* debug\('map:0'\)"):
        job.debug("maps:1")
    with pytest.raises(NotFound, match="has 1 task,"):
        job.debug("map:1")
    with pytest.raises(BadJob, match="has no failed task"):
        Job(peer=cluster).run(input=[tmp_path / "text"], map=pairs).debug()


def test_a_cluster_that_is_not_there_is_not_waited_for(monkeypatch):
    monkeypatch.setattr(session, "FIRST_CONTACT_TIMEOUT_S", 0.1)
    with socket.socket() as refusing:
        refusing.bind(("127.0.0.1", 0))
        monkeypatch.setenv("PEERDISCO", f"127.0.0.1:{refusing.getsockname()[1]}")
        job = Job("somewhere@1:2:3")
        assert [job] == list(as_completed([job], timeout=60))
        with pytest.raises(NoCluster):
            asyncio.run(asyncio.wait_for(job, 60))
