"""Replaces the process-wide clocks, randomness and sockets while a simulated world runs.

Unmodified libraries call `time.monotonic`, `os.urandom` and the module-level `random` functions,
use generators that they created at import, and open sockets. While a world runs, the world and the
currently executing node serve all of these. A module that is imported during a run keeps the
replacements afterwards. That is harmless, because without a running world they call the originals.

`datetime.now()` and OpenSSL's random generator cannot be replaced, because their C code does not
call Python. The architecture test bans `datetime.now()`, and simulated peers avoid OpenSSL by using
authenticated plaintext.
"""

import gc
import os
import random
import socket
import subprocess
import sys
import threading
import time
import weakref
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

from peerdisco_sim.errors import EscapedSimulation
from peerdisco_sim.streams import stream

if TYPE_CHECKING:
    from peerdisco_sim.world.world import World

_REAL: dict[str, Callable[..., Any]] = {
    name: getattr(time, name)
    for name in (
        "time",
        "time_ns",
        "monotonic",
        "monotonic_ns",
        "perf_counter",
        "perf_counter_ns",
        "sleep",
        "gmtime",
        "localtime",
    )
} | {
    "urandom": os.urandom,
    "seed": random.Random.seed,
    "open": open,
    "popen": subprocess.Popen.__init__,
    "thread": threading.Thread.start,
}


class _Running(threading.local):
    """Holds the simulated world that each thread is running.

    Threads that run no world stay outside the simulation.
    """

    world: World | None = None


_running = _Running()


def running_world() -> World | None:
    """Return the world that is running in this thread, or None if no simulation is running."""
    return _running.world


def _wall() -> float:
    world = _running.world
    return _REAL["time"]() if world is None else world.wall_time()


def _wall_ns() -> int:
    world = _running.world
    return _REAL["time_ns"]() if world is None else int(world.wall_time() * 1e9)


def _monotonic() -> float:
    world = _running.world
    return _REAL["monotonic"]() if world is None else world.local_time()


def _monotonic_ns() -> int:
    world = _running.world
    return _REAL["monotonic_ns"]() if world is None else int(world.local_time() * 1e9)


def _perf_counter() -> float:
    world = _running.world
    return _REAL["perf_counter"]() if world is None else world.local_time()


def _perf_counter_ns() -> int:
    world = _running.world
    return _REAL["perf_counter_ns"]() if world is None else int(world.local_time() * 1e9)


def _sleep(seconds: float) -> None:
    world = _running.world
    if world is None:
        _REAL["sleep"](seconds)
    else:
        world.escaped("time.sleep")


def _unless_simulated(what: str, name: str) -> Callable[..., Any]:
    """Wrap a real function so that it raises EscapedSimulation when a simulated node calls it."""

    def function(*args: Any, **options: Any) -> Any:
        world = _running.world
        if world is not None and world.current is not None:
            world.escaped(what)
        return _REAL[name](*args, **options)

    return function


def _open(file: Any, mode: str = "r", *args: Any, **options: Any) -> Any:
    """Replace `open`: nodes may read any real file, but write only to their simulated disks.

    A file descriptor is allowed: it belongs to a temporary file, as OpenSSL loads certificates from
    files only.
    """
    world = _running.world
    is_named = not isinstance(file, int) and not {*"wax+"}.isdisjoint(mode)
    if is_named and world is not None and world.current is not None:
        world.escaped(f"writing to {file!r}")
    return _REAL["open"](file, mode, *args, **options)


def _gmtime(seconds: float | None = None) -> time.struct_time:
    moment: time.struct_time = _REAL["gmtime"](_wall() if seconds is None else seconds)
    return moment


def _localtime(seconds: float | None = None) -> time.struct_time:
    moment: time.struct_time = _REAL["localtime"](_wall() if seconds is None else seconds)
    return moment


def _urandom(size: int, /) -> bytes:
    world = _running.world
    return _REAL["urandom"](size) if world is None else world.ambient_bytes(size)


def _seed(self: random.Random, a: Any = None, version: int = 2) -> None:
    """Replace `Random.seed`, so that its default seed comes from the simulated world.

    All generators receive the same seed, including those created before the world began. This way,
    it makes no difference whether a module was imported before or during the simulation.
    """
    if a is None and _running.world is not None:
        a = f"{_running.world.seed}/library"
    _REAL["seed"](self, a, version)


_REPLACEMENTS: dict[str, Callable[..., Any]] = {
    "time": _wall,
    "time_ns": _wall_ns,
    "monotonic": _monotonic,
    "monotonic_ns": _monotonic_ns,
    "perf_counter": _perf_counter,
    "perf_counter_ns": _perf_counter_ns,
    "sleep": _sleep,
    "gmtime": _gmtime,
    "localtime": _localtime,
    "urandom": _urandom,
    "open": _open,
}


_START_THREAD = _unless_simulated("a thread", "thread")
_START_PROCESS = _unless_simulated("a subprocess", "popen")


class _Scan:
    """The result of the last scan of loaded modules, which is repeated when modules are added."""

    modules: int = 0
    sites: list[tuple[dict[str, Any], str, str]] = []  # noqa: RUF012 - replaced, never changed
    generators: list[weakref.ref[random.Random]] = []  # noqa: RUF012 - replaced, never changed


def scan_modules() -> None:
    """Find the real clocks and generators in loaded modules, so that they can be replaced.

    Modules that are loaded later import the replacements directly.
    """
    if _Scan.modules == len(sys.modules):
        return
    names = {id(real): name for name, real in _REAL.items() if name in _REPLACEMENTS}
    _Scan.sites = [
        (vars(module), attribute, names[id(value)])
        for module in list(sys.modules.values())
        if module is not None and hasattr(module, "__dict__")
        for attribute, value in list(vars(module).items())
        if id(value) in names
    ]
    gc.unfreeze()  # frozen objects are not listed
    _Scan.generators = [weakref.ref(o) for o in gc.get_objects() if type(o) is random.Random]
    _Scan.modules = len(sys.modules)


class Ambient:
    """Replaces the real clocks, randomness and sockets with those of one simulated world.

    Their state is kept between the periods in which that world runs.
    """

    def __init__(self, world: World) -> None:
        self._world = world
        self._global_state = stream(world.seed, "global").getstate()
        self._library_states: dict[int, Any] = {}

    @contextmanager
    def installed(self) -> Iterator[None]:
        """Replace clocks, randomness and sockets by the world's for the duration of the block."""
        if threading.Thread.start is _START_THREAD:  # in any thread
            raise EscapedSimulation("another simulation is already running")
        undo = [(names, attribute, names[attribute]) for names, attribute, _ in _Scan.sites]
        for names, attribute, key in _Scan.sites:
            names[attribute] = _REPLACEMENTS[key]
        real_socket = socket.socket
        outer_state = random.getstate()
        generators = [g for g in (ref() for ref in _Scan.generators) if g is not None]
        outer_states = self._lend_generators(generators)
        random.setstate(self._global_state)
        socket.socket = self._world.socket_class  # type: ignore[misc,assignment]  # replaced on purpose
        random.Random.seed = _seed  # type: ignore[method-assign]  # replaced on purpose
        threading.Thread.start = _START_THREAD  # type: ignore[method-assign]  # replaced on purpose
        subprocess.Popen.__init__ = _START_PROCESS  # type: ignore[method-assign]  # replaced on purpose
        _running.world = self._world
        try:
            yield
        finally:
            _running.world = None
            random.Random.seed = _REAL["seed"]  # type: ignore[method-assign]  # restored
            threading.Thread.start = _REAL["thread"]  # type: ignore[method-assign]  # restored
            subprocess.Popen.__init__ = _REAL["popen"]  # type: ignore[method-assign]  # restored
            socket.socket = real_socket  # type: ignore[misc]  # restored
            self._global_state = random.getstate()
            random.setstate(outer_state)
            self._restore_generators(generators, outer_states)
            for names, attribute, value in undo:
                names[attribute] = value

    def _lend_generators(self, generators: list[random.Random]) -> list[Any]:
        outer = [generator.getstate() for generator in generators]
        for generator in generators:
            state = self._library_states.get(id(generator))
            if state is None:
                # Use one seed for all: the number of generators depends on the host process.
                _REAL["seed"](generator, f"{self._world.seed}/library")
            else:
                generator.setstate(state)
        return outer

    def _restore_generators(self, generators: list[random.Random], outer: list[Any]) -> None:
        self._library_states = {id(g): g.getstate() for g in generators}
        for generator, state in zip(generators, outer, strict=True):
            generator.setstate(state)
