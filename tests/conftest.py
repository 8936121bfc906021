"""What all tests share: tests that need something of their own are skipped by name, or demanded.

`@pytest.mark.needs_extra("chromium")` skips a test where the program is missing; other tests skip
themselves with a reason that begins with "needs". CI and the release check set
PEERDISCO_EXTRAS=required: there each of these skips is a failure. Only what "this machine" can
never do (the reason says so) may be left out.
"""

import asyncio
import atexit
import gc
import inspect
import itertools
import os
import shutil
import sys
import tempfile
import threading
import time
from collections import deque
from contextlib import ExitStack
from pathlib import Path
from types import FunctionType, ModuleType, SimpleNamespace

import hypothesis
import pytest
from hypothesis.internal.conjecture import providers

from peerdisco.host import free_ports
from peerdisco.program import modules
from peerdisco.spec.running_task import RUNNING

# Every run draws the same examples, however slow the machine is. The release check draws new
# examples with `--hypothesis-profile=fresh`.
hypothesis.settings.register_profile(
    "seeded",
    derandomize=True,
    database=None,
    max_examples=20,
    deadline=None,
    suppress_health_check=[hypothesis.HealthCheck.too_slow],
    print_blob=True,
)
hypothesis.settings.load_profile("seeded")
hypothesis.settings.register_profile("fresh", derandomize=False)

os.environ["PEERDISCO_CONFIG"] = ""  # else the settings of whoever runs the tests would count
os.environ["UV_PYTHON_DOWNLOADS"] = "never"  # also for nodes, which any job may ask for a Python

MEMORY = Path("/dev/shm")
if MEMORY.is_dir() and shutil.disk_usage(MEMORY).free > 4 << 30:
    # Nodes wait for the disk most of the time: each write is synced.
    os.environ.setdefault("PYTEST_DEBUG_TEMPROOT", str(MEMORY))

_state = tempfile.TemporaryDirectory(
    prefix="peerdisco-state-", dir=os.getenv("PYTEST_DEBUG_TEMPROOT")
)
atexit.register(_state.cleanup)
_state_numbers = itertools.count()
_shared = ExitStack()
_nodes = []
"""Two nodes that the tests of one folder share."""

THREADS_END_S = 20.0
LASTING_THREADS = ("MainThread", "fsspecIO", "asyncio_", "peerdisco-relay", "pytest_timeout")
"""The names of threads that serve a whole process begin so; fsspec's loop keeps a pool."""
_leaked = set()
_running = SimpleNamespace(module=None)

if _worker := os.environ.get("PYTEST_XDIST_WORKER"):
    # Else one process may take a port that another has chosen, but not bound yet.
    free_ports.PORTS = free_ports.PORTS[
        int(_worker.removeprefix("gw")) :: int(os.environ["PYTEST_XDIST_WORKER_COUNT"])
    ]
free_ports._recent_ports = deque()  # never twice: clients remember which cluster was at an address

REQUIRED = os.environ.get("PEERDISCO_EXTRAS") == "required"


def pytest_runtest_logstart():
    """Give each test its own place for the tags of programs without a cluster."""
    os.environ["XDG_STATE_HOME"] = f"{_state.name}/{next(_state_numbers)}"


@pytest.fixture(scope="module", autouse=True)
def _own_garbage():
    """Collect only what this module makes: a pass over all that is loaded takes a second."""
    gc.freeze()
    yield
    gc.collect()


@pytest.fixture(scope="session", autouse=True)
def _own_modules_found_once():
    """Cache the search for the program's own modules, and leave out the other test files.

    Each job repeats this search several times, and then scans its pickles for every module found.
    This process has loaded thousands of modules. Hundreds of them are other test files, which a
    job needs only if some module imports from them.
    """
    of_tests = [module for name, module in sys.modules.items() if name.startswith("tests.")]
    unused = {
        module for module in of_tests if module.__name__.rpartition(".")[2].startswith("test_")
    }
    for module in of_tests:
        if hasattr(module, "__path__"):
            continue  # A package has each of its modules as an attribute, without using them.
        for value in vars(module).values():
            is_code = isinstance(value, FunctionType | type | ModuleType)
            if (home := inspect.getmodule(value if is_code else type(value))) is not module:
                unused.discard(home)
    find, last = modules.find_own_modules, SimpleNamespace(facts=None, found=[])

    def find_once():
        facts = (sys.modules.copy(), modules._library_directories(), set(modules._provided.get()))
        if facts != last.facts:
            last.found, last.facts = find(), facts
        return [
            module for module in last.found if module not in unused or module is _running.module
        ]

    with pytest.MonkeyPatch.context() as patch:
        # Several modules have imported the function by its name.
        for name, module in sys.modules.copy().items():
            if name.startswith("peerdisco.") and vars(module).get("find_own_modules") is find:
                patch.setattr(module, "find_own_modules", find_once)
        yield


@pytest.fixture(scope="module")
def whole_node():
    """A node that the tests of a module share; they use different names for their data.

    It stops after them, since simulated clusters patch what a real node needs in this process.
    """
    from tests.whole_node import WholeNode

    running = WholeNode()
    yield running
    running.close()


@pytest.fixture
async def web(whole_node):
    """An HTTP client of the node, with the header that peerdisco's clients send."""
    async with whole_node.client(whole_node.app(), headers={"X-Peerdisco": "1"}) as client:
        yield client


@pytest.fixture
def nodes():
    """Two nodes of a cluster that is empty before and after each test."""
    from tests.whole_node import two_nodes

    if not _nodes:
        _nodes.extend(_shared.enter_context(two_nodes()))
    yield _nodes
    _nodes[0].clear()


@pytest.fixture(scope="module")
def wheels(tmp_path_factory):
    """A folder of wheels: all that uv knows, here and in processes that are started from now on."""
    from tests.wheels import Wheels

    made = Wheels(tmp_path_factory.mktemp("index"))
    with pytest.MonkeyPatch.context() as patch:
        for name in [name for name in os.environ if name.startswith("UV_")]:
            patch.delenv(name)
        for name, value in made.variables.items():
            patch.setenv(name, value)
        yield made


@pytest.hookimpl(wrapper=True)
def pytest_runtest_teardown(item, nextitem):
    """Leave nothing running for other tests: a simulated cluster patches the whole process."""
    if (backend := sys.modules.get("peerdisco.joblib")) and backend._spare:
        backend._spare.pop()[0].shutdown()  # the executor for the next loop, while it has nodes
    result = yield
    RUNNING.enter(None)  # A simulated task stays current, and later clients would act as its job.
    is_last = nextitem is None or nextitem.path != item.path
    # Real nodes draw from aiohttp's random generator, which would change a simulation's digest.
    precedes_simulations = is_last and item.path.parent.name == "simulations"
    if nextitem is None or nextitem.path.parent != item.path.parent or precedes_simulations:
        _nodes.clear()
        _shared.close()
    if is_last and not _nodes and not item.config.getoption("release", None):
        _check_threads()
    return result


def _check_threads():
    """Fail the last test of a module, or of a folder with shared nodes, if threads outlive it."""
    deadline = time.monotonic() + THREADS_END_S
    while left := [
        thread
        for thread in threading.enumerate()
        if not (thread.name.startswith(LASTING_THREADS) or thread in _leaked)
    ]:
        if time.monotonic() > deadline:
            _leaked.update(left)
            pytest.fail(f"this test or one before it has left threads: {left}", pytrace=False)
        gc.collect()
        time.sleep(0.05)


class Puts:
    """The blobs that clients uploaded.

    Attributes:
        blobs: The stored ones, in order.
        asked: The parameters of each request.
        received: Number of bytes received, including those of failed uploads.
        failures: The errors of failed uploads.
        pause_s: Delay before each response.
    """

    def __init__(self):
        self.blobs, self.asked, self.received, self.failures, self.pause_s = [], [], 0, [], 0


@pytest.fixture
def puts(monkeypatch):
    from peerdisco.node.api.storage.blobs import BlobsApi
    from peerdisco.node.api.storage.bodies import count_body_bytes

    put, seen = BlobsApi.put, Puts()

    async def counted(source):
        async for piece in source:
            seen.received += count_body_bytes(piece)
            yield piece

    async def watched(api, source, **asked):
        seen.asked.append(asked)
        try:
            blob = await put(api, counted(source), **asked)
            await asyncio.sleep(seen.pause_s)
        except BaseException as error:
            seen.failures.append(error)
            raise
        seen.blobs.append(blob)
        return blob

    monkeypatch.setattr(BlobsApi, "put", watched)
    return seen


def pytest_collection_finish():
    if hypothesis.settings.default.derandomize:
        # Hypothesis also draws constants from all loaded modules, which depend on earlier tests.
        providers._get_local_constants = lambda: providers._local_constants
    if simulated := sys.modules.get("tests.simulated"):
        simulated.note_library_generators()


def pytest_runtest_setup(item):
    _running.module = item.module
    for marker in item.iter_markers("needs_extra"):
        for program in marker.args:
            if shutil.which(program) is None:
                pytest.skip(f"needs {program}")


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_makereport():
    return _forbid_avoidable_skip((yield))


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report():
    return _forbid_avoidable_skip((yield))


def _forbid_avoidable_skip(report):
    """Fail a test or a file for a skip that an installation avoids."""
    if REQUIRED and report.skipped and not hasattr(report, "wasxfail"):
        reason = report.longrepr[2].removeprefix("Skipped: ")
        if reason.startswith(("needs", "could not import")):
            report.outcome = "failed"
            report.longrepr = f"This test {reason}, and PEERDISCO_EXTRAS=required forbids the skip."
    return report


def pytest_sessionfinish(session):
    """Free what nodes of failed tests reserve."""
    for reserve in session.config._tmp_path_factory.getbasetemp().rglob("metadata/reserve"):
        reserve.unlink()


@pytest.fixture
def inline_jobs_in_memory(monkeypatch):
    """Keep the many small files of inline jobs off the disk, like those in `tmp_path`."""
    monkeypatch.setattr(tempfile, "tempdir", os.environ.get("PYTEST_DEBUG_TEMPROOT"))


@pytest.fixture
def distributed_queries(monkeypatch, inline_jobs_in_memory):
    """Make `single_task=False` the default, so that small test data passes through all stages."""
    pytest.importorskip("duckdb")
    monkeypatch.setattr("peerdisco.dataset.execution.planning.SINGLE_TASK_DEFAULT", False)
