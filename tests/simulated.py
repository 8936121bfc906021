"""A fixture for every module that simulates worlds in the process of the tests."""

import gc
import warnings
from types import SimpleNamespace

import pytest
from aiohttp import web_app

from peerdisco_sim.network import ambient
from peerdisco_sim.world import world

_library_generators = []
_process = SimpleNamespace(simulates=False)


def note_library_generators():
    """Call before the first test: a world need not reseed the generators that tests leave behind.

    Real nodes leave hundreds, and a world would save and restore each whenever it runs.
    """
    ambient.scan_modules()
    _library_generators.extend(ref() for ref in ambient._Scan.generators)


def bury():
    """Free what killed processes left open while a test held their world.

    Later, the complaints of their sessions and coroutines would fail another test.
    """
    if not _process.simulates:  # xdist's controller, too, gets the hooks of each test's end
        return
    web_app._cached_build_middleware.cache_clear()  # a thousand handlers, each with its whole node
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")
        gc.collect()


@pytest.fixture(scope="module", autouse=True)
def frozen_heap():
    """Keep frozen what was there before the module: a pass over it takes a second.

    A world freezes the heap when it begins, to hide older garbage, and unfreezes all of it when it
    ends. Here it collects that garbage instead.
    """
    _process.simulates = True
    gc.freeze()
    changes = {
        "freeze": bury,
        "unfreeze": lambda: None,
        "get_objects": lambda: [*_library_generators, *gc.get_objects()],
    }
    ambient._Scan.modules = 0  # a world outside of this fixture may have scanned the whole heap
    with pytest.MonkeyPatch.context() as patch:
        for module in (ambient, world):
            patch.setattr(module, "gc", SimpleNamespace(**vars(gc) | changes))
        yield
    bury()
