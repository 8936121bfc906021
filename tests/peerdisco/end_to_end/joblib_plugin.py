"""A pytest plugin that runs joblib's own tests on our backend; `test_joblib.py` starts it."""

import joblib
import pytest

import peerdisco.joblib

MEMMAP = "it expects arrays as numpy.memmap, of files in this machine's temp_folder"
MANAGER = "it uses a multiprocessing.Manager, which only serves the children of the test's process"
LOKY = "it passes, but loky leaves files in /dev/shm when it is killed with a task's process"
NOT_APPLICABLE = {
    "test_auto_memmap_on_arrays_from_generator": MEMMAP,
    "test_memmapping_leaks": MEMMAP,
    "test_dispatch_multiprocessing": MANAGER,
    "test_initializer_context": MANAGER,
    "test_initializer_parallel": MANAGER,
    "test_nested_loop[peerdisco-loky]": LOKY,
    "test_nested_loop[peerdisco-back_compat_backend]": LOKY,
}


def pytest_addoption(parser):
    parser.addoption("--fewer", action="store_true", help="leave out variants")


def pytest_collection():
    """Some tests take every registered backend, and others those of these two lists."""
    from joblib.test import test_parallel

    test_parallel.PROCESS_BACKENDS.append(peerdisco.joblib.NAME)
    test_parallel.PARALLEL_BACKENDS.append(peerdisco.joblib.NAME)


def pytest_collection_modifyitems(config, items):
    items[:] = [item for item in items if takes_our_backend(item) and not is_repetition(item)]
    if config.option.fewer:
        items[:] = [item for item in items if not is_variant(item)]
    for item in items:
        if reason := NOT_APPLICABLE.get(item.name) or NOT_APPLICABLE.get(item.originalname):
            item.add_marker(pytest.mark.skip(reason))


def is_repetition(item):
    """Whether other parameters of the same test ask the same of the backend. Most start a job."""
    given = item.callspec.params
    if item.originalname == "test_simple_parallel":  # it alone takes every backend and n_jobs
        return given["verbose"] != 100
    return (
        given.get("n_jobs") == -2
        or isinstance(given.get("backend"), peerdisco.joblib.PeerdiscoBackend)
        or given.get("return_as_1", 1) == given.get("return_as_2", 2)  # mixed pairs have both
    )


def is_variant(item):
    """Whether it differs from another one in a way that matters less than its seconds."""
    given = item.callspec.params
    return (
        given.get("context") is joblib.parallel_backend  # the older name of `parallel_config`
        or (given.get("n_jobs") == -1 and item.originalname != "test_simple_parallel")
        or any(one in ("multiprocessing", "back_compat_backend") for one in given.values())
    )


def takes_our_backend(item):
    values = item.callspec.params.values() if hasattr(item, "callspec") else ()
    return any(
        isinstance(one, peerdisco.joblib.PeerdiscoBackend)
        or (isinstance(one, str) and one == peerdisco.joblib.NAME)
        for one in values
    )
