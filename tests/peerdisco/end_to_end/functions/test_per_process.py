"""`per_process` on real nodes and inline: how often objects are built, and when processes end."""

import os
import signal
import subprocess
import threading
import time
from collections import Counter
from pathlib import Path

import pytest

import peerdisco
from peerdisco import Executor, Job, Stage, per_process
from peerdisco.functions import Params, this_host
from tests.peerdisco.end_to_end.conftest import forked_daemons

WAIT_S = 60
SLOTS = 6
WORDS = [f"word{number % 7}" for number in range(30)]
INPUTS = [f"raw://{word}" for word in WORDS]


class Logged:
    """Appends a line to a file whenever it is built."""

    def __init__(self, log):
        self.calls = 0
        with open(log, "a") as file:
            print(type(self).__name__, os.getpid(), file=file)


def loads(log, name=""):
    """The processes that have built an object, or one of that class."""
    lines = map(str.split, Path(log).read_text().splitlines())
    return [int(pid) for kind, pid in lines if name in ("", kind)]


def is_alive(pid):
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return False
    return True


@pytest.fixture
def log(tmp_path):
    (tmp_path / "loads").touch()
    return str(tmp_path / "loads")


@pytest.fixture(params=["cluster", "inline"])
def runner(request):
    return "inline" if request.param == "inline" else None


@pytest.fixture(scope="module")
def single(tmp_path_factory):
    options = ("--slots", "1", "--gpus", "1", "--set", "execution.worker_idle_s=0.1")
    options += ("--set", "execution.worker_tasks_max=3")
    with forked_daemons(tmp_path_factory.mktemp("single"), 1, options) as (node,):
        yield node


@pytest.fixture
def one(single, connect_to):
    """A cluster with one slot and one declared GPU."""
    return connect_to(single)


def result(job):
    return list(job.result(timeout=WAIT_S))


class Model(Logged):
    """Like a real one it has a thread and a child, and takes longer than a short task."""

    def __init__(self, log):
        super().__init__(log)
        threading.Thread(target=threading.Event().wait, daemon=True).start()
        self.child = subprocess.Popen(["cat"], stdin=subprocess.PIPE, stdout=subprocess.PIPE)

    def __call__(self, word, params):
        time.sleep(0.06)
        self.child.stdin.write(f"{word}\n".encode())
        self.child.stdin.flush()
        params.seen.append(word)
        yield self.child.stdout.readline().decode().strip(), (os.getpid(), len(params.seen))


def test_long_tasks_with_threads_and_children_share_one_load_for_each_slot(cluster, log, until):
    job = Job("once", cluster).run(
        input=INPUTS, map=per_process(Model, log), params=Params(seen=[]), backups=False
    )
    records = result(job)
    assert Counter(WORDS) == Counter(word for word, _ in records)
    assert {1} == {seen for _, (_, seen) in records}, "each task has its own params"
    assert sorted({pid for _, (pid, _) in records}) == sorted(loads(log))
    assert len(loads(log)) <= SLOTS
    until(lambda: not any(map(is_alive, loads(log))), "the processes end with the job")


class Counting(Logged):
    def __call__(self, word, params):
        self.calls += 1
        yield self.calls, this_host()


def test_a_process_is_reused_within_a_job_but_not_across_jobs(one, log):
    function = per_process(Counting, log)
    inputs = [f"raw://{number}" for number in range(10)]
    jobs = [Job("same", one).run(input=inputs, map=function) for _ in range(2)]
    for job in jobs:
        assert list(range(1, 11)) == sorted(calls for calls, _ in result(job))
    assert 2 == len(set(loads(log))) == len(loads(log))


class Reader(Logged):
    def __call__(self, file, size, url, params):
        return file.read().decode().split()


class Mapper(Logged):
    def __call__(self, word, params):
        yield word, 1


class Combiner(Logged):
    def __call__(self, key, value, buffer, done, params):
        if done:
            return list(buffer.items())
        buffer[key] = buffer.get(key, 0) + value
        return None


class Partition(Logged):
    def __call__(self, key, partitions, params):
        return int(key[-1]) % partitions


class Yielding(Logged):
    def __call__(self, records, params):
        counts = Counter()
        for word, count in records:
            counts[word] += count
        return counts.items()


class Adding(Yielding):
    def __call__(self, records, out, params):
        for word, count in super().__call__(records, params):
            out.add(word, count)


@pytest.mark.parametrize(("runner", "reduce"), [(None, Adding), ("inline", Yielding)])
def test_per_process_works_for_every_function_of_a_classic_job(
    cluster, tmp_path, log, runner, reduce
):
    for number in range(10):
        (tmp_path / f"{number}.txt").write_text(" ".join(WORDS[number::10]))
    kinds = {"map_reader": Reader, "map": Mapper, "combiner": Combiner, "partition": Partition}
    kinds["reduce"] = reduce
    job = Job("classic", cluster).run(
        input=[str(tmp_path / "*.txt")],
        partitions=7,
        runner=runner,
        **{name: per_process(kind, log) for name, kind in kinds.items()},
    )
    assert sorted(Counter(WORDS).items()) == sorted(result(job))
    for kind in kinds.values():
        pids = loads(log, kind.__name__)
        assert 1 <= len(pids) == len(set(pids)) <= (1 if runner else SLOTS)
    if not runner:
        assert set(loads(log, "Mapper")).isdisjoint(loads(log, reduce.__name__))


class Tagging(Logged):
    def __init__(self, log, tag):
        super().__init__(log)
        self.tag = tag

    def __call__(self, word, params):
        yield self.tag, word


def test_named_inputs_have_objects_of_their_own(cluster, log, runner):
    job = Job("named", cluster).run(
        inputs={"a": INPUTS[:3], "b": INPUTS[3:6]},
        map={name: per_process(Tagging, log, tag=name) for name in "ab"},
        runner=runner,
    )
    assert list(zip("aaabbb", WORDS, strict=False)) == sorted(result(job))


class Passing(Logged):
    def __call__(self, interface, state, label, words):
        for word in words:
            interface.output(0).add(word, 1)


def test_processes_end_with_their_stage_also_on_nodes_without_a_later_task(
    cluster, tmp_path, log, until
):
    begun, go = tmp_path / "begun", tmp_path / "go"

    def wait(interface, state, label, records):
        begun.touch()
        while not go.exists():
            time.sleep(0.05)
        interface.output(0).add("words", len(list(records)))

    pipeline = [
        ("split", Stage("first", process=per_process(Passing, log))),
        ("group_all", Stage("second", process=wait, combine=True)),
    ]
    job = Job("stages", cluster).run(input=INPUTS, pipeline=pipeline, backups=False)
    try:
        until(begun.exists, "the second stage begins")
        until(lambda: not any(map(is_alive, loads(log))), "the processes end", timeout_s=30)
    finally:
        go.touch()
    assert [("words", len(WORDS))] == result(job)
    assert 1 <= len(loads(log)) <= SLOTS


def test_a_per_process_object_can_be_called_from_threads(cluster, log, runner):
    from concurrent.futures import ThreadPoolExecutor

    class Upper(Logged):
        def __init__(self, log):
            time.sleep(0.02)
            super().__init__(log)

        def __call__(self, letter):
            return letter.upper()

    upper = per_process(Upper, log)

    def shout(word, params):
        with ThreadPoolExecutor(4) as pool:
            yield "".join(pool.map(upper, word)), None

    job = Job("within", cluster).run(input=INPUTS, map=shout, runner=runner)
    assert sorted(map(str.upper, WORDS)) == sorted(word for word, _ in result(job))
    assert len(loads(log)) == len(set(loads(log))) <= SLOTS


def test_the_files_of_a_constructor_stay_where_they_are(cluster, runner):
    class WithFiles:
        def __init__(self):
            self.given, self.own = Path("lib/given").absolute(), Path("own").absolute()
            self.own.write_text(self.given.read_text())

        def __call__(self, word, params):
            yield self.given.read_text(), self.own.read_text()

    job = Job("files", cluster).run(
        input=INPUTS, map=per_process(WithFiles), required_files={"lib/given": b"x"}, runner=runner
    )
    assert [("x", "x")] * len(WORDS) == result(job)


class Broken(Logged):
    def __init__(self, log):
        super().__init__(log)
        raise LookupError("no such model")

    def __call__(self, *arguments):
        return ()


@pytest.mark.parametrize("option", ["map", "map_reader"])
def test_the_exception_of_a_constructor_fails_the_job_and_can_be_debugged(cluster, log, option):
    functions = {"map": lambda word, params: (), option: per_process(Broken, log)}
    job = Job("broken", cluster).run(input=INPUTS[:1], **functions)
    with pytest.raises(LookupError, match="no such model") as caught:
        result(job)
    assert 'raise LookupError("no such model")' in str(caught.value.__cause__)
    assert 1 == len(loads(log))
    with pytest.raises(LookupError, match="no such model"):
        job.debug()
    assert os.getpid() == loads(log)[-1]


def test_a_constructor_is_tried_again_after_a_transient_failure(cluster, log):
    class Flaky(Mapper):
        def __init__(self, log):
            super().__init__(log)
            if len(loads(log)) == 1:
                raise ConnectionError("the hub is away")

    job = Job("flaky", cluster).run(input=INPUTS[:1], map=per_process(Flaky, log))
    assert [(WORDS[0], 1)] == result(job)
    assert 2 == len(loads(log))


def test_a_crash_in_a_persistent_process_counts_as_an_attempt(one, log):
    class Crashing(Counting):
        def __call__(self, word, params):
            if self.calls:
                os.kill(os.getpid(), signal.SIGKILL)
            return super().__call__(word, params)

    job = Job("crash", one).run(input=INPUTS[:2], map=per_process(Crashing, log), retries=0)
    assert "SIGKILL" in str(job.exception(timeout=WAIT_S))


def test_the_error_of_a_call_shows_its_record(cluster, log):
    class Parsing(Logged):
        def __call__(self, word, params):
            yield int(word), None

    job = Job("record", cluster).run(input=INPUTS[:1], map=per_process(Parsing, log))
    assert "(record: word = 'word0')" in str(job.exception(timeout=WAIT_S).__cause__)


def test_isolated_tasks_each_build_their_own(cluster, log, runner):
    function = per_process(Counting, log)
    job = Job("isolated", cluster).run(input=INPUTS[:8], map=function, isolated=True, runner=runner)
    assert [1] * 8 == [calls for calls, _ in result(job)]


def test_a_job_that_looks_up_subclasses_keeps_its_processes_too(cluster, log):
    class Plugin:
        pass

    class Only(Plugin):
        pass

    class Finding(Logged):
        def __call__(self, word, params):
            yield word, [kind.__name__ for kind in Plugin.__subclasses__()]

    job = Job("plugins", cluster).run(input=INPUTS, map=per_process(Finding, log))
    assert [[Only.__name__]] * len(WORDS) == [names for _, names in result(job)]
    assert len(loads(log)) <= SLOTS


def test_per_process_works_with_total_sort(cluster, log, runner):
    job = Job("sorted", cluster).run(
        input=INPUTS,
        map=per_process(Mapper, log),
        reduce=per_process(Yielding, log),
        sort="total",
        partitions=3,
        runner=runner,
    )
    assert sorted(Counter(WORDS).items()) == result(job)


def test_inline_jobs_share_no_object_with_each_other_or_with_the_program(log):
    function = per_process(Counting, log)
    for _ in range(2):
        job = Job("inline").run(input=INPUTS[:3], map=function, runner="inline")
        assert [1, 2, 3] == [calls for calls, _ in result(job)]


def test_new_params_leave_the_variables_that_a_constructor_has_set(cluster):
    class Settings:
        model = None

    class Loading:
        def __init__(self):
            Settings.model = "loaded"

        def __call__(self, word, params):
            yield params.model, None

    job = Job("kept", cluster).run(input=INPUTS, map=per_process(Loading), params=Settings())
    assert [("loaded", None)] * len(WORDS) == result(job)


class Doubling(Logged):
    def __call__(self, number):
        time.sleep(0.03)
        return 2 * number


def test_a_map_loads_once_in_each_process(cluster, log, until):
    doubled = peerdisco.map(per_process(Doubling, log), range(60), peer=cluster)
    assert list(range(0, 120, 2)) == list(doubled)
    assert len(set(loads(log))) == len(loads(log)) <= SLOTS
    until(lambda: not any(map(is_alive, loads(log))), "the processes end with the map")


def test_the_calls_of_an_executor_share_objects_across_a_pause(one, log, until):
    with Executor(peer=one) as executor:
        for number in range(5):
            assert 2 * number == executor.submit(per_process(Doubling, log), number).result()
            time.sleep(2.5 if number == 2 else 0)  # longer than the time between heartbeats
    assert 1 == len(loads(log))
    until(lambda: not any(map(is_alive, loads(log))), "the process ends with the executor")


def test_a_constructor_error_fails_a_whole_map_but_only_single_executor_calls(cluster, log):
    function = per_process(Broken, log)
    with pytest.raises(LookupError, match="no such model"):
        list(peerdisco.map(function, range(100), peer=cluster, return_exceptions=True))
    with Executor(initializer=int, peer=cluster) as executor:
        calls = [executor.submit(one, -1) for one in (abs, function) * 4]
    assert [1] * 4 == [call.result() for call in calls[::2]]
    assert {LookupError} == {type(call.exception()) for call in calls[1::2]}
    assert 'raise LookupError("no such model")' in str(calls[1].exception().__cause__)


def test_a_gpu_is_free_before_the_next_job_gets_it(one, log):
    class OnDevice(Logged):
        def __init__(self, log):
            self.others = [pid for pid in loads(log) if is_alive(pid)]
            super().__init__(log)

        def __call__(self):
            return self.others

    with Executor(peer=one, gpus=1) as first, Executor(peer=one, gpus=1) as second:
        for executor in (first, first, second, first):
            assert [] == executor.submit(per_process(OnDevice, log)).result()
    assert 3 == len(loads(log))


def test_a_class_without_per_process_is_instantiated_for_each_entry(cluster):
    class Pairs(list):
        def __init__(self, word, params):
            super().__init__([(word, 1)])

    job = Job("bare", cluster).run(input=INPUTS[:3], map=Pairs)
    assert [(word, 1) for word in WORDS[:3]] == sorted(result(job))
