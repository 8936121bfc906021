"""The Executor, judged by CPython's tests of `concurrent.futures` and by Dask.

CPython's tests are imported from the interpreter's package `test`, or from Debian's package.
These cannot apply:

- Those in `NOT_APPLICABLE`, each with its reason.
- The rest of `ThreadPoolExecutorTest`, `ThreadPoolShutdownTest`, `ThreadPoolWaitTests`,
  `ProcessPoolExecutorTest`, `ProcessPoolShutdownTest` and `FailingInitializerResourcesTest`: they
  name Python's own pools, read their threads and processes, or share locks and lists with calls.
- `ExecutorDeadlockTest`: it passes `mp_context`, and expects that one crash breaks the whole pool.
  Here a crash fails one call; `test_executor.py` has these cases.
- `FutureTests`: they use no executor.
"""

import gc
import glob
import importlib
import sys
import time
import unittest

import pytest

from peerdisco import Executor

pytestmark = pytest.mark.slow

PRINTS = "expects the output of a call on the program's stdout; here it is an event of the job"
NOT_APPLICABLE = {
    "test_interpreter_shutdown": PRINTS,
    "test_hang_gh83386": PRINTS,
}
SUITES = {
    "ExecutorTest": "executor",
    "WaitTests": "test_wait",
    "AsCompletedTests": "test_as_completed",
    "ExecutorShutdownTest": "test_shutdown",
    "InitializerMixin": "test_init",
    "FailingInitializerMixin": "test_init",
}
"""The classes that take any executor, and their modules where the tests are a package."""
OF_PROCESS_POOLS = ("test_map_chunksize",)
"""What takes any executor in `ProcessPoolExecutorTest`."""
PACKAGE = "test.test_concurrent_futures"


def cpython(name, module):
    # Many builds have only `test.support`, and leave out the tests.
    importlib.import_module("test").__path__.extend(glob.glob("/usr/lib/python3.*/test"))
    package = importlib.import_module(PACKAGE)
    is_split = hasattr(package, "__path__")
    return getattr(importlib.import_module(f"{PACKAGE}.{module}") if is_split else package, name)


def cases():
    try:
        suites = [cpython(name, module) for name, module in SUITES.items()]
        pools = cpython("ProcessPoolExecutorTest", "test_process_pool")
    except ImportError:
        return [pytest.param(None, "", marks=pytest.mark.skip("needs CPython's tests"))]
    found = [(suite, name) for suite in suites for name in dir(suite) if name.startswith("test_")]
    return [
        pytest.param(suite, name, id=f"{suite.__name__}.{name}")
        for suite, name in [*found, *((pools, name) for name in OF_PROCESS_POOLS)]
        if name not in NOT_APPLICABLE
    ]


@pytest.fixture
def peer(nodes, monkeypatch):
    monkeypatch.setenv("PEERDISCO", nodes[0].address)


@pytest.mark.usefixtures("peer")
@pytest.mark.parametrize(("suite", "name"), cases())
def test_cpython_executor_test_suite_passes(suite, name, monkeypatch):
    module = sys.modules[suite.__module__]
    if run := getattr(module, "assert_python_ok", None):

        def with_ours(flag, program):
            return run(flag, program.replace("from concurrent.futures ", "from peerdisco "))

        monkeypatch.setattr(module, "assert_python_ok", with_ours)
    if name == "test_free_reference":
        # The thread that delivers a result still refers to it until that thread runs again.
        monkeypatch.setattr(module.support, "gc_collect", lambda: (time.sleep(0.2), gc.collect()))
    mixin = cpython("ExecutorMixin", "util")
    bases = (suite,) if issubclass(suite, mixin) else (suite, mixin)
    case = type("Case", (*bases, unittest.TestCase), {"executor_type": Executor})(name)
    case.setUp()
    try:
        getattr(case, name)()
    finally:
        case.tearDown()


@pytest.fixture
def dask():
    return pytest.importorskip("dask", reason="needs dask")


def on_both(dask, *collections):
    """What Dask computes in this thread, and what with the Executor."""
    with Executor() as executor:
        return (
            dask.compute(*collections, scheduler="synchronous"),
            dask.compute(*collections, scheduler=executor),
        )


@pytest.mark.usefixtures("peer")
def test_dask_arrays_compute_the_same_results_on_the_executor(dask):
    numpy = pytest.importorskip("numpy", reason="needs numpy")
    array = importlib.import_module("dask.array")
    x = array.random.default_rng(7).normal(size=(200, 200), chunks=(100, 100))
    y = array.from_array(numpy.arange(600).reshape(200, 3), chunks=(100, 3))
    expected, actual = on_both(dask, (x - x.mean(axis=0)) @ y, x.rechunk(150).cumsum(0), x[x > 2])
    for one, other in zip(expected, actual, strict=True):
        numpy.testing.assert_allclose(other, one, rtol=1e-9)


@pytest.mark.usefixtures("peer")
def test_dask_bags_compute_the_same_results_on_the_executor(dask):
    numbers = importlib.import_module("dask.bag").from_sequence(range(200), npartitions=3)
    expected, actual = on_both(
        dask,
        numbers.map(lambda n: n * n).filter(lambda n: n % 3).sum(),
        numbers.map(lambda n: str(n)[-1]).frequencies(sort=True),
        numbers.foldby(lambda n: n % 7, max),
        numbers.groupby(lambda n: n % 5, shuffle="tasks").starmap(lambda k, v: (k, sorted(v))),
    )
    assert expected == actual


@pytest.mark.usefixtures("peer")
def test_dask_delayed_computes_the_same_results_on_the_executor(dask):
    level = [dask.delayed(pow)(n, 3) for n in range(8)]
    while len(level) > 1:
        pairs = zip(level[::2], level[1::2], strict=True)
        level = [dask.delayed(lambda a, b: 2 * a - b)(a, b) for a, b in pairs]
    expected, actual = on_both(dask, level[0], {"nested": [level[0] + 1]})
    assert expected == actual
    with Executor() as executor, pytest.raises(ZeroDivisionError):
        dask.compute(dask.delayed(divmod)(level[0], 0), scheduler=executor)
