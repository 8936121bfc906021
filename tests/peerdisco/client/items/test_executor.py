"""The Executor on two nodes with two slots each. `test_executor_judges.py` has outside tests."""

import asyncio
import gc
import itertools
import os
import signal
import subprocess
import sys
import textwrap
import threading
import time
from concurrent import futures
from pathlib import Path

import pytest

from peerdisco import BadJob, Executor, JobError, NoCluster
from peerdisco.client import Cluster
from peerdisco.client.errors import Unavailable
from peerdisco.client.items import dispatcher
from peerdisco.client.target import parse_target
from peerdisco.client.transport.session import Session
from peerdisco.host.free_ports import free_ports
from tests.whole_node import Listeners

SLOTS = 4
TIMEOUT_S = 60


def until(condition):
    deadline = time.monotonic() + TIMEOUT_S
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.01)


def threads():
    return [one for one in threading.enumerate() if one.name.startswith("peerdisco-executor")]


def job_names(cluster):
    return [job.name for job in cluster.all_jobs()]


class Gate:
    """Calls that leave a file when they begin, and end when the test lets them."""

    def __init__(self, folder):
        self.folder = folder

        def call(number):
            Path(folder, f"{number}.began").touch()
            while not Path(folder, "open").exists():
                time.sleep(0.01)
            return number

        self.call = call

    def began(self):
        return sorted(int(file.stem) for file in self.folder.glob("*.began"))

    def open(self):
        (self.folder / "open").touch()


@pytest.fixture
def gate(tmp_path):
    made = Gate(tmp_path)
    yield made
    made.open()


@pytest.fixture
def executor(cluster):
    made = Executor(peer=cluster)
    yield made
    made.shutdown(cancel_futures=True)
    assert not threads()


@pytest.fixture
def program(nodes, tmp_path):
    """Starts a program as `__main__`, in the test's folder."""
    started = []

    def start(text, peer=nodes[0].address):
        (tmp_path / "program.py").write_text(textwrap.dedent(text))
        started.append(
            subprocess.Popen(
                [sys.executable, "program.py"],
                cwd=tmp_path,
                env={**os.environ, "PEERDISCO": peer, "FOLDER": str(tmp_path)},
                stdout=subprocess.PIPE,
                stderr=subprocess.PIPE,
                text=True,
                preexec_fn=lambda: signal.signal(signal.SIGINT, signal.SIG_DFL),
            )
        )
        return started[-1]

    yield start
    for process in started:
        process.kill()
        process.communicate()


def test_calls_share_one_job_that_is_purged(cluster, packs):
    with Executor(peer=cluster) as executor:
        assert executor._max_workers == SLOTS
        calls = [executor.submit(pow, number, 2) for number in range(300)]
        assert [number**2 for number in range(300)] == [call.result() for call in calls]
        assert executor.submit(lambda: "later").result() == "later"
    assert (len(packs), job_names(cluster), threads()) == (1, [], [])


def test_map_gives_many_results_in_order_from_few_tasks(executor, cluster, packs):
    assert list(range(0, -20_000, -1)) == list(executor.map(int.__neg__, range(20_000)))
    assert len(cluster.done_batches(*packs).batches) < 200


def test_a_reset_of_the_window_does_not_split_calls_that_are_being_sent(
    executor, cluster, packs, monkeypatch
):
    send = dispatcher.Dispatcher._send

    def send_after_a_late_result(self, *arguments):
        if not self._has_waiting():
            self._window.reset()
        send(self, *arguments)

    monkeypatch.setattr(dispatcher.Dispatcher, "_send", send_after_a_late_result)
    assert sum(executor.map(abs, range(1000))) == sum(range(1000))
    assert len(cluster.done_batches(*packs).batches) < 200


@pytest.mark.ci
def test_each_fault_belongs_to_its_call(cluster):
    class Unloadable:
        def __reduce__(self):
            return int, ("no number",)

    with Executor(peer=cluster, retries=0) as executor:
        calls = [
            executor.submit(divmod, 1, 0),
            executor.submit(id, threading.Lock()),
            executor.submit(sys.exit, 3),
            executor.submit(threading.Lock),
            executor.submit(Unloadable),
            executor.submit(id, Unloadable()),
            executor.submit(os._exit, 1),
        ]
        good = [executor.submit(abs, -number) for number in range(5)]
    assert list(range(5)) == [call.result() for call in good]
    errors = [call.exception() for call in calls]
    assert all(errors)
    assert (type(errors[0]), errors[2].code) == (ZeroDivisionError, 3)


def test_most_of_a_thousand_long_calls_are_cancelled_and_never_run(executor, gate):
    list(executor.map(abs, range(3000)))  # which has widened the window
    calls = [executor.submit(gate.call, number) for number in range(1000)]
    until(lambda: len(gate.began()) == SLOTS)
    kept = [number for number, call in enumerate(calls) if not call.cancel()]
    assert list(range(2 * SLOTS)) == kept
    gate.open()
    assert not futures.wait(calls, TIMEOUT_S).not_done
    executor.shutdown()
    assert kept == gate.began()


def test_short_calls_do_not_widen_the_window_of_long_ones_behind_them(executor, gate):
    executor.map(abs, range(3000))
    calls = [executor.submit(gate.call, number) for number in range(1000)]
    until(lambda: len(gate.began()) == SLOTS)
    executor.shutdown(wait=False, cancel_futures=True)
    gate.open()
    assert not futures.wait(calls, TIMEOUT_S).not_done
    assert sum(not call.cancelled() for call in calls) <= 2 * SLOTS


@pytest.mark.ci
def test_a_map_that_times_out_cancels_its_waiting_calls(executor, gate):
    with pytest.raises(TimeoutError):
        next(executor.map(gate.call, range(1000), timeout=0.1))
    gate.open()
    executor.shutdown()
    assert len(gate.began()) <= 2 * SLOTS


@pytest.mark.ci
def test_a_map_whose_calls_were_cancelled_raises_and_does_not_just_end(executor, gate):
    results = executor.map(gate.call, range(100))
    executor.shutdown(wait=False, cancel_futures=True)
    gate.open()
    with pytest.raises(futures.CancelledError):
        list(results)


@pytest.mark.ci
def test_a_buffered_map_takes_items_as_needed_also_without_its_executor(cluster):
    numbers = itertools.count()
    results = Executor(peer=cluster).map(str, numbers, buffersize=3)
    gc.collect()
    assert list("01234") == list(itertools.islice(results, 5))
    assert next(numbers) == 8
    results.close()
    until(lambda: not threads())


@pytest.mark.ci
def test_max_workers_holds_while_a_closed_job_still_runs(cluster, gate, packs):
    with Executor(2, peer=cluster) as executor:
        calls = [executor.submit(gate.call, 0)]
        until(gate.began)
        cluster.add_items(*packs, 1, [], close=True)
        assert executor.submit(abs, -1).result(TIMEOUT_S) == 1
        calls += [executor.submit(gate.call, number) for number in range(1, 9)]
        until(lambda: len(gate.began()) >= 2)
        time.sleep(0.3)
        began = gate.began()
        gate.open()
    assert ([0, 1], list(range(9))) == (began, [call.result() for call in calls])
    assert (len(packs), job_names(cluster)) == (2, [])


@pytest.mark.parametrize("end", ["kill", "purge"])
def test_a_job_that_is_stopped_fails_only_its_own_calls(executor, cluster, gate, packs, end):
    call = executor.submit(gate.call, 0)
    until(gate.began)
    (name,) = packs
    getattr(cluster, end)(name)
    assert name in str(call.exception(TIMEOUT_S))
    assert executor.submit(abs, -1).result(TIMEOUT_S) == 1
    getattr(cluster, end)(list(packs)[-1])  # while it has no calls
    assert executor.submit(abs, -2).result(TIMEOUT_S) == 2


@pytest.mark.ci
def test_a_failed_initializer_breaks_the_executor(cluster):
    with Executor(1, divmod, (1, 0), peer=cluster) as executor:
        calls = [executor.submit(abs, number) for number in range(20)]
        for call in calls:
            with pytest.raises(futures.BrokenExecutor, match=r"initializer.*ZeroDivision") as error:
                call.result(TIMEOUT_S)
        assert isinstance(error.value.__cause__, JobError)
        with pytest.raises(futures.BrokenExecutor):
            executor.submit(abs, 1)
    assert (job_names(cluster), threads()) == ([], [])


@pytest.mark.ci
def test_bad_arguments_are_refused_at_once(cluster):
    for options in ({"partitions": 2}, {"retries": -1}, {"max_workers": 2, "max_cores": 3}):
        with pytest.raises((TypeError, BadJob), match=list(options)[-1]):
            Executor(peer=cluster, **options)
    with pytest.raises(TypeError, match="initializer"):
        Executor(initializer="setup", peer=cluster)


def test_callbacks_may_submit_and_shut_down(executor):
    seen = []

    def next_one(call):
        seen.append(call.result())
        if len(seen) < 5:
            executor.submit(pow, 2, len(seen)).add_done_callback(next_one)
        else:
            executor.shutdown()

    executor.submit(pow, 2, 0).add_done_callback(next_one)
    until(lambda: not threads())
    assert seen == [1, 2, 4, 8, 16]


def test_threads_and_event_loops_may_share_it(executor):
    async def squares(first):
        run = asyncio.get_running_loop().run_in_executor
        return await asyncio.gather(*(run(executor, pow, n, 2) for n in range(first, first + 50)))

    with futures.ThreadPoolExecutor(4) as pool:
        parts = pool.map(lambda first: asyncio.run(squares(first)), range(0, 200, 50))
    assert [n**2 for n in range(200)] == [*itertools.chain(*parts)]


def test_a_collected_executor_finishes_its_calls_and_leaves_nothing(cluster):
    results = Executor(peer=cluster).map(abs, range(-20, 0))
    until(lambda: not threads())
    assert (list(range(20, 0, -1)), []) == (list(results), job_names(cluster))


def test_an_idle_executor_has_no_job_and_no_threads(executor, cluster, monkeypatch):
    monkeypatch.setattr(dispatcher, "IDLE_S", 0.05)
    for number in range(2):
        assert executor.submit(abs, -number).result() == number
        until(lambda: not threads())
        assert not job_names(cluster)


@pytest.mark.quick
def test_calls_fail_if_there_never_was_a_cluster():
    (port,) = free_ports("127.0.0.1", 1)
    nowhere = Cluster(Session(parse_target(f"127.0.0.1:{port}"), retry_timeout_s=0.1))
    with Executor(peer=nowhere) as executor:
        calls = [executor.submit(abs, number) for number in range(100)]
    assert {type(call.exception()) for call in calls} == {NoCluster}


@pytest.mark.parametrize("has_job", [True, False])
def test_calls_wait_through_an_outage(executor, servers, nodes, gate, monkeypatch, has_job):
    monkeypatch.setattr(dispatcher, "IDLE_S", 0.0)
    calls = [executor.submit(gate.call if has_job else abs, 0)]
    until(lambda: gate.began() or not threads())
    servers.close()
    calls += [executor.submit(gate.call, number) for number in range(1, 20)]
    gate.open()
    time.sleep(1.5)  # longer than the session retries
    again = Listeners(monkeypatch, nodes[:1], int(servers.addresses[0].rpartition(":")[2]))
    try:
        assert list(range(20)) == [call.result(TIMEOUT_S) for call in calls]
        executor.shutdown()
    finally:
        again.close()


def test_a_program_can_use_an_initializer_fork_and_exit_with_pending_calls(
    program, cluster, tmp_path
):
    process = program("""
        import multiprocessing, os, pathlib, peerdisco

        model = None

        def load(name):
            global model
            model = name.upper()

        def predict(number):
            return f"{model}{number}"

        def in_child():
            print(executor.submit(predict, 2).result(), flush=True)

        executor = peerdisco.Executor(initializer=load, initargs=["m"])
        print(executor.submit(predict, 1).result(), flush=True)
        child = multiprocessing.get_context("fork").Process(target=in_child)
        child.start()
        child.join()
        print(executor.submit(predict, 3).result())
        for number in range(30):
            executor.submit(pathlib.Path(os.environ["FOLDER"], f"{number}.done").touch)
    """)
    out, err = process.communicate(timeout=TIMEOUT_S)
    assert (["M1", "M2", "M3"], 0) == (out.split(), process.returncode), err
    assert (len([*tmp_path.glob("*.done")]), job_names(cluster)) == (30, [])


@pytest.mark.parametrize(
    "waiting", ["calls[0].result()", "with executor: calls[0].result()", "executor.shutdown()", ""]
)
def test_ctrl_c_stops_the_calls_and_the_program(program, cluster, gate, waiting):
    process = program(f"""
        import os, pathlib, time, peerdisco

        def work(file):
            file.touch()
            time.sleep(600)

        executor = peerdisco.Executor()
        folder = pathlib.Path(os.environ["FOLDER"])
        calls = [executor.submit(work, folder / f"{{number}}.began") for number in range(100)]
        {waiting}
    """)
    until(gate.began)
    process.send_signal(signal.SIGINT)
    process.communicate(timeout=TIMEOUT_S)
    assert not job_names(cluster)


def test_a_long_call_does_not_block_short_calls(executor, gate):
    for _ in range(2):  # the cluster expects short calls now
        list(executor.map(abs, range(1000)))
    calls = [executor.submit(abs, number) for number in range(200)]
    for number in range(SLOTS - 1):
        executor.submit(gate.call, number)
        calls += [executor.submit(abs, number) for number in range(1 + number)]
    calls += [executor.submit(abs, number) for number in range(200)]
    try:
        assert not futures.wait(calls, 10).not_done
        until(lambda: len(gate.began()) == SLOTS - 1)
    finally:
        gate.open()
        executor.shutdown()


@pytest.mark.ci
def test_a_busy_executor_rotates_and_purges_its_jobs(executor, cluster, packs, monkeypatch):
    monkeypatch.setattr(dispatcher, "JOB_BYTES_MAX", 250_000)
    for call in (lambda: (len, os.urandom(100_000)), lambda: (os.urandom, 100_000)):
        before = len(packs)
        for _ in range(6):
            assert executor.submit(*call()).result(TIMEOUT_S)
        assert 1 <= len(packs) - max(before, 1) <= 2
        until(lambda: set(job_names(cluster)) <= {list(packs)[-1]})


def test_a_value_that_all_calls_share_does_not_fill_each_job(executor, packs, monkeypatch):
    monkeypatch.setattr(dispatcher, "JOB_BYTES_MAX", 250_000)
    shared = os.urandom(1_000_000)
    for _ in range(3):
        assert len(shared) == executor.submit(len, shared).result(TIMEOUT_S)
    assert len(packs) == 1


def test_a_call_runs_once_if_the_response_to_its_new_job_is_lost(
    executor, cluster, packs, tmp_path, monkeypatch
):
    def note(path):
        with path.open("a") as file:
            file.write("ran")

    def submit(self, pack):
        monkeypatch.setattr(Cluster, "submit", real)
        real(self, pack)
        until((tmp_path / "runs").exists)
        raise Unavailable("the response is lost")

    monkeypatch.setattr(dispatcher, "IDLE_S", 0.0)
    executor.submit(abs, 1).result(TIMEOUT_S)
    until(lambda: not threads())
    real = Cluster.submit
    monkeypatch.setattr(Cluster, "submit", submit)
    executor.submit(note, tmp_path / "runs").result(TIMEOUT_S)
    executor.shutdown()
    assert ("ran", 2, []) == ((tmp_path / "runs").read_text(), len(packs), job_names(cluster))
