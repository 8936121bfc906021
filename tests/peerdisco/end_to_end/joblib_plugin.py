"""A pytest plugin that runs joblib's own tests on our backend; `test_joblib.py` starts it."""

import pytest

import peerdisco.joblib

MEMMAP = "it expects arrays as numpy.memmap, of files in this machine's temp_folder"
MANAGER = "it uses a multiprocessing.Manager, which only serves the children of the test's process"
NOT_APPLICABLE = {
    "test_auto_memmap_on_arrays_from_generator": MEMMAP,
    "test_memmapping_leaks": MEMMAP,
    "test_dispatch_multiprocessing": MANAGER,
    "test_initializer_context": MANAGER,
    "test_initializer_parallel": MANAGER,
    "test_nested_loop[peerdisco-loky]": "it passes, but loky in a task leaves files in /dev/shm",
}


def pytest_collection():
    """Some tests take every registered backend, and others those of these two lists."""
    from joblib.test import test_parallel

    test_parallel.PROCESS_BACKENDS.append(peerdisco.joblib.NAME)
    test_parallel.PARALLEL_BACKENDS.append(peerdisco.joblib.NAME)


def pytest_collection_modifyitems(items):
    items[:] = filter(takes_our_backend, items)
    for item in items:
        if reason := NOT_APPLICABLE.get(item.name) or NOT_APPLICABLE.get(item.originalname):
            item.add_marker(pytest.mark.skip(reason))


def takes_our_backend(item):
    values = item.callspec.params.values() if hasattr(item, "callspec") else ()
    return any(
        isinstance(one, peerdisco.joblib.PeerdiscoBackend)
        or (isinstance(one, str) and one == peerdisco.joblib.NAME)
        for one in values
    )
