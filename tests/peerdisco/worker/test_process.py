"""A task has a process of its own: what its code sees, and that nothing of it reaches another."""

import multiprocessing
import os
import pickle
import random
import signal
import subprocess
import sys
import threading
import time
import typing
from dataclasses import dataclass
from pathlib import Path

import pytest

from peerdisco.spec.messages.task_messages import Failed, Finished
from tests.peerdisco.worker.processes import is_gone, until

pytestmark = pytest.mark.asyncio(loop_scope="module")

LINUX = pytest.mark.skipif(sys.platform != "linux", reason="tasks are forked on Linux only")


@pytest.fixture
def tasks(shared_tasks):
    return shared_tasks


@dataclass
class Inner:
    size: int


@dataclass
class Record:
    inner: Inner


def square(number):
    return number * number


def state():
    """What code can change in its process, and other code would see."""
    import decimal
    import locale
    import resource
    import socket
    import warnings

    mask = os.umask(0)
    os.umask(mask)
    return {
        "time zone": time.localtime(0).tm_hour,
        "environment": dict(os.environ) | {"PEERDISCO_JOB_PACK": ""},
        "precision": decimal.getcontext().prec,
        "time-out": socket.getdefaulttimeout(),
        "warnings": len(warnings.filters),
        "umask": mask,
        "memory": resource.getrlimit(resource.RLIMIT_DATA),
        "patched": hasattr(time, "patched"),
        "threads": threading.active_count(),
        "recursion": sys.getrecursionlimit(),
        "locale": locale.setlocale(locale.LC_ALL),
        "signals": signal.getsignal(signal.SIGUSR1),
        "nice": os.nice(0),
    }


def change():
    import decimal
    import resource
    import socket
    import warnings

    os.environ.update(TZ="Asia/Tokyo", API_KEY="secret")
    time.tzset()
    decimal.getcontext().prec = 4
    socket.setdefaulttimeout(5)
    warnings.simplefilter("error")
    os.umask(0o077)
    _, hard = resource.getrlimit(resource.RLIMIT_DATA)
    resource.setrlimit(resource.RLIMIT_DATA, (1 << 30, hard))
    time.patched = True
    threading.Thread(target=time.sleep, args=(60,), daemon=True).start()
    sys.setrecursionlimit(5000)
    signal.signal(signal.SIGUSR1, signal.SIG_IGN)
    os.nice(1)


@LINUX
async def test_process_state_changed_by_one_task_is_invisible_to_the_next(tasks):
    """Also when both are of one job, and although the first was short."""

    def look_and_change(line, params):
        yield line, state()
        change()

    pack = tasks.pack(look_and_change)
    first, second = [tasks.read(await tasks.complete(pack)) for _ in range(2)]
    assert first == second


async def test_a_process_with_threads_or_children_takes_no_other_task(tasks):
    def with_a_thread(line, params):
        threading.Thread(target=time.sleep, args=(60,), daemon=True).start()
        yield line, 1

    def with_a_child(line, params):
        subprocess.Popen(["sleep", "60"])
        yield line, 1

    def quick(line, params):
        yield line, 1

    again = [
        (await tasks.complete(tasks.pack(function))).again
        for function in (with_a_thread, with_a_child)
    ]
    assert again == [False, False]
    quick_again = [(await tasks.complete(tasks.pack(quick))).again for _ in range(5)]
    assert any(quick_again)  # a busy machine makes some of them long


@pytest.mark.ci
async def test_a_process_whose_settings_were_changed_takes_no_other_task(tasks):
    changes = (
        lambda: os.environ.update(API_KEY="secret"),
        lambda: os.umask(0o026),
        lambda: sys.path.append("plugins"),
        lambda: signal.alarm(60),
    )
    for one in changes:
        pack = tasks.pack(lambda line, change: [(line, change())], params=one)
        completed = await tasks.complete(pack)
        assert tasks.read(completed)
        assert not completed.again


@pytest.mark.ci
async def test_a_seed_does_not_reach_the_next_task_of_a_process(tasks):
    def draw_and_seed(line, params):
        import random

        yield line, random.random()
        random.seed(1)

    pack = tasks.pack(draw_and_seed)
    process = await tasks.start(pack)
    drawn = [tasks.read(await tasks.answer(process, tasks.request(pack)))[0] for _ in range(3)]
    assert len(set(drawn)) == 3


@pytest.mark.ci
async def test_a_long_task_has_its_process_for_itself(tasks):
    def slow(line, params):
        time.sleep(0.1)
        yield line, 1

    assert not (await tasks.complete(tasks.pack(slow))).again


@pytest.mark.ci
async def test_tasks_that_share_a_process_have_fresh_globals_and_classes(tasks):
    class Model:
        left = 0

    def remembering(line, params):
        yield line, (Model.left, len(params), os.getcwd())
        Model.left += 1
        params.append(line)

    pack = tasks.pack(remembering, params=[])
    process = await tasks.start(pack)
    found = [tasks.read(await tasks.answer(process, tasks.request(pack)))[0] for _ in range(3)]
    assert [(0, 0)] * 3 == [seen[:2] for seen in found]
    assert len({directory for *_, directory in found}) == 3


@pytest.mark.ci
async def test_a_task_works_in_a_directory_of_its_own_which_goes_with_it(tasks):
    def writing(line, params):
        Path("notes").mkdir()
        Path("notes/file").write_text("text")
        yield line, (os.getcwd(), os.listdir())

    [(directory, found)] = await tasks.values(writing)
    assert found == ["notes"]
    assert Path(directory).is_relative_to(tasks.root / "work")
    assert not os.path.exists(directory)  # noqa: ASYNC240 - a moment


@pytest.mark.ci
async def test_all_output_of_a_task_is_captured(tasks):
    """By whatever way it leaves: logging, descriptors, forked children, other programs."""

    def printing(line, params):
        import logging

        print("printed")
        sys.stdout.reconfigure(encoding="latin-1")
        print("reconfigured é")
        sys.stdout.buffer.write(b"raw bytes\n")
        os.write(2, b"to a descriptor\n")
        logging.basicConfig(level=logging.INFO)
        logging.getLogger("parser").info("logged")
        subprocess.run(["sh", "-c", "echo from a program >&2"], check=True)
        if os.fork() == 0:
            print("from a fork", flush=True)
            os._exit(0)
        os.wait()
        sys.stdout.write("unfinished")
        yield line, sys.stdin.read()

    assert [""] == await tasks.values(printing)
    said = tasks.printed.decode("latin-1")
    for words in (
        "printed",
        "reconfigured é",
        "raw bytes",
        "to a descriptor",
        "INFO:parser:logged",
        "from a program",
        "from a fork",
        "unfinished",
    ):
        assert words in said, said


@pytest.mark.ci
async def test_printed_output_survives_a_killed_process(tasks):
    def dying(line, params):
        print("last words")
        os.kill(os.getpid(), signal.SIGKILL)

    pack = tasks.pack(dying)
    process = await tasks.start(pack)
    assert await tasks.answer(process, tasks.request(pack)) is None
    assert tasks.printed == b"last words\n"
    assert await process.wait() == -signal.SIGKILL


async def test_user_definitions_work_with_pickle_type_hints_and_process_pools(tasks):
    """So pickling, type hints and pools work as they do outside the cluster."""

    def using(line, params):
        with multiprocessing.get_context("fork").Pool(2) as pool:
            yield "pool", pool.map(square, range(4))
        yield "pickle", pickle.loads(pickle.dumps(Record(Inner(3)))).inner.size
        yield "hints", typing.get_type_hints(Record)["inner"].__name__

    assert [[0, 1, 4, 9], 3, "Inner"] == await tasks.values(using)


@pytest.mark.quick
async def test_records_can_be_read_without_the_module_that_defined_their_classes(
    tasks, monkeypatch
):
    def yielding(line, params):
        yield line, Record(Inner(3))

    completed = await tasks.complete(tasks.pack(yielding))
    monkeypatch.delitem(sys.modules, __name__)
    [record] = tasks.read(completed)
    assert record.inner.size == 3


@pytest.mark.parametrize("method", ["spawn", "forkserver"])
async def test_pools_that_do_not_fork_find_the_main_module(tasks, method, tmp_path):
    """As the default of Python 3.14 does not."""
    program = tmp_path / "program.py"
    program.write_text(
        "import sys\n"
        "sys.path.insert(0, sys.argv[1])\n"
        "from peerdisco import jobpack\n"
        "from peerdisco.messages import JobSpec\n"
        "from peerdisco.spec.messages.stage_messages import Grouping, StageSpec\n"
        "def cube(number): return number ** 3\n"
        "def using(line, params):\n"
        "    import multiprocessing\n"
        f"    with multiprocessing.get_context({method!r}).Pool(1) as pool:\n"
        "        yield line, pool.map(cube, range(4))\n"
        "if __name__ == '__main__':\n"
        "    stages = (StageSpec('map', Grouping.SPLIT),)\n"
        "    spec = JobSpec('job', 'ada', stages, (), 1, jobpack.PYTHON)\n"
        f"    open('pack-{method}', 'wb').write(jobpack.build(spec, {{'map': using}}))\n"
    )
    repository = str(Path(__file__).parents[3])
    command = [sys.executable, str(program), repository]
    subprocess.run(command, cwd=tasks.root, check=True)  # noqa: ASYNC221 - nothing else runs here
    completed = await tasks.complete(f"pack-{method}")
    assert [[0, 1, 8, 27]] == tasks.read(completed)


@pytest.mark.ci
async def test_each_task_draws_random_numbers_of_its_own(tasks):
    def drawing(line, params):
        yield line, random.random()

    pack = tasks.pack(drawing)
    drawn = [tasks.read(await tasks.complete(pack))[0] for _ in range(3)]
    assert len(set(drawn)) == 3


@pytest.mark.ci
@LINUX
async def test_numpy_draws_numbers_of_its_own_in_each_task_and_can_be_forked(tasks):
    """It starts a thread for each core when it is loaded, unless it is told not to."""
    numpy = pytest.importorskip("numpy")

    def drawing(line, params):
        yield line, float(numpy.random.random())

    pack = tasks.pack(drawing)
    completed = [await tasks.complete(pack) for _ in range(2)]
    assert [()] * 2 == [one.outcome.warnings for one in completed]
    assert len({tasks.read(one)[0] for one in completed}) == 2


@pytest.mark.ci
@LINUX
async def test_programs_that_a_task_starts_get_nothing_but_its_standard_streams(tasks):
    def starting(line, params):
        os.system("ls /proc/$$/fd")
        yield line, 1

    await tasks.values(starting)
    assert tasks.printed.split() == [b"0", b"1", b"2"]


@pytest.mark.ci
@LINUX
async def test_child_processes_end_with_their_task_even_in_new_sessions(tasks):
    def starting(line, params):
        command = "setsid sleep 60 & echo $!; sleep 60 & echo $!"
        shell = subprocess.run(
            ["sh", "-c", f"({command}) </dev/null 2>/dev/null"], capture_output=False
        )
        own = subprocess.Popen(["sleep", "60"], start_new_session=True)
        yield line, (own.pid, shell.returncode)

    [(own, _)] = await tasks.values(starting)
    others = [int(line) for line in tasks.printed.split()]
    assert len(others) == 2
    await until(lambda: all(map(is_gone, (own, *others))))


@pytest.mark.ci
@LINUX
async def test_imports_that_start_threads_make_tasks_fresh_interpreters(tasks, tmp_path):
    """The locks of threads would stay taken in a fork for ever."""

    class Busy:
        """Starts a thread where it is loaded, as the import of a library may."""

        def __reduce__(self):
            return start_thread, ()

    busy = Busy()

    def counting(line, params):
        assert busy
        yield line, (os.getpid(), threading.active_count())

    pack = tasks.pack(counting)
    first, second = [await tasks.complete(pack) for _ in range(2)]
    [(one, threads)], [(other, _)] = tasks.read(first), tasks.read(second)
    assert one != other
    assert threads == 2
    assert isinstance(second.outcome, Finished)
    [warning] = second.outcome.warnings
    assert "new interpreters" in warning
    assert "threads" in warning


@LINUX
@pytest.mark.parametrize("name", ["pyarrow", "polars"])
async def test_libraries_of_tables_are_loaded_once_for_all_tasks(tasks, name):
    library = pytest.importorskip(name)

    def parent(line, params):
        assert library.__name__
        yield line, os.getppid()

    pack = tasks.pack(parent)
    completed = [await tasks.complete(pack) for _ in range(2)]
    [one], [other] = map(tasks.read, completed)
    assert one == other
    assert [(), ()] == [one.outcome.warnings for one in completed]


def start_thread():
    threading.Thread(target=time.sleep, args=(60,), daemon=True).start()
    return "started"


@pytest.mark.quick
async def test_files_in_the_data_directory_are_never_imported(tasks):
    (tasks.root / "planted_module.py").write_text("")

    def importing(line, params):
        import planted_module

        yield line, planted_module

    outcome = (await tasks.complete(tasks.pack(importing))).outcome
    assert isinstance(outcome, Failed)
    assert "planted_module" in outcome.error.message


async def test_functions_that_cannot_be_loaded_fail_the_task_with_the_reason(tasks):
    class Elsewhere:
        def __reduce__(self):
            return __import__, ("module_only_on_the_client",)

    elsewhere = Elsewhere()

    def using(line, params):
        yield line, elsewhere

    outcome = (await tasks.complete(tasks.pack(using))).outcome
    assert isinstance(outcome, Failed)
    assert "module_only_on_the_client" in outcome.error.message
