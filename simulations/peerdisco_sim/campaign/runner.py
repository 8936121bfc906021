"""Executes many simulations in parallel, each in a process forked from this one.

Modules are therefore imported only once.

Every run starts from the same state, a copy of this process, and its side effects end with its own
process. A run that exceeds the time or memory limit is killed and counts as a violation. Some runs
are repeated by another interpreter under another hash seed: the digests must be equal.
"""

import gc
import os
import resource
import selectors
import signal
import subprocess
import sys
import time
import traceback
import warnings
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import islice

import msgspec

from peerdisco_sim.campaign.execute import Factory, Watcher, execute
from peerdisco_sim.campaign.result import Result, make_aborted_result, result_of
from peerdisco_sim.run.schedule import Schedule
from peerdisco_sim.version import code_version

WALL_S_MAX = 300.0
MEMORY_BYTES_MAX = 4 << 30
READ_BYTES = 1 << 16
OTHER_HASH_SEED = "1729"


@dataclass(frozen=True, slots=True)
class Run:
    """A schedule to run, with the arguments of `execute.execute`.

    Attributes:
        label: The display name.
        replay: The command that reproduces the run.
        prepare: Called in the forked process, before the run.
    """

    schedule: Schedule
    label: str
    replay: str
    more_workloads: Mapping[str, Factory] = field(default_factory=dict)
    prepare: Callable[[], None] | None = None
    watchers: tuple[Watcher, ...] = ()


@dataclass(slots=True)
class _Child:
    run: Run
    pid: int
    began: float
    output: bytearray = field(default_factory=bytearray)


def run_all(
    runs: Iterable[Run],
    *,
    processes: int,
    wall_s_max: float = WALL_S_MAX,
    memory_bytes_max: int = MEMORY_BYTES_MAX,
) -> Generator[Result]:
    """Execute each run in its own process, and yield results in order of completion.

    Closing the iterator kills the remaining processes.
    """
    waiting = iter(runs)
    running: dict[int, _Child] = {}
    # No `gc.freeze()` here: a world scans all objects for random generators to reseed.
    gc.collect()
    with selectors.DefaultSelector() as selector:
        try:
            _start_children(waiting, running, selector, processes, memory_bytes_max)
            while running:
                for key, _ in selector.select(timeout=1.0):
                    data = os.read(key.fd, READ_BYTES)
                    if data:
                        running[key.fd].output += data
                        continue
                    selector.unregister(key.fd)
                    os.close(key.fd)
                    yield _collect_result(running.pop(key.fd), wall_s_max)
                _kill_overdue(running.values(), wall_s_max)
                _start_children(waiting, running, selector, processes, memory_bytes_max)
        finally:
            for fd, child in running.items():
                os.kill(child.pid, signal.SIGKILL)
                os.waitpid(child.pid, 0)
                os.close(fd)


def _start_children(
    waiting: Iterator[Run],
    running: dict[int, _Child],
    selector: selectors.BaseSelector,
    processes: int,
    memory_bytes_max: int,
) -> None:
    for run in islice(waiting, processes - len(running)):
        reader, writer = os.pipe()
        sys.stdout.flush()
        sys.stderr.flush()
        with warnings.catch_warnings():
            # Forking with threads warns, but a test runner's threads hold no lock that a run needs.
            warnings.simplefilter("ignore", DeprecationWarning)
            pid = os.fork()
        if pid == 0:
            os.close(reader)
            _run_in_child(run, writer, memory_bytes_max)
        os.close(writer)
        running[reader] = _Child(run, pid, time.monotonic())
        selector.register(reader, selectors.EVENT_READ)


def _run_in_child(run: Run, writer: int, memory_bytes_max: int) -> None:
    """Execute the run in a forked child, write its result to the pipe `writer`, and exit."""
    try:
        resource.setrlimit(resource.RLIMIT_AS, (memory_bytes_max, memory_bytes_max))
        if run.prepare is not None:
            run.prepare()
        result = _run_here(run)
    except BaseException:
        result = make_aborted_result(
            run.schedule, run.label, run.replay, "harness", traceback.format_exc()
        )
    try:
        with os.fdopen(writer, "wb") as pipe:
            pipe.write(msgspec.json.encode(result))
    finally:
        os._exit(0)


def _run_here(run: Run) -> Result:
    """Execute the run in this process, and skip all cleanup.

    The process must exit afterwards.
    """
    began = time.monotonic()
    outcome = execute(
        run.schedule, more_workloads=run.more_workloads, watchers=run.watchers, is_last=True
    )
    return result_of(outcome, run.label, run.replay, time.monotonic() - began)


def _kill_overdue(children: Iterable[_Child], wall_s_max: float) -> None:
    for child in children:
        if time.monotonic() - child.began > wall_s_max:
            os.kill(child.pid, signal.SIGKILL)


def _collect_result(child: _Child, wall_s_max: float) -> Result:
    _, status = os.waitpid(child.pid, 0)
    run = child.run
    try:
        return msgspec.json.decode(bytes(child.output), type=Result)
    except msgspec.MsgspecError:
        late = time.monotonic() - child.began > wall_s_max
        detail = f"over {wall_s_max:.0f} s" if late else f"wait status {status}"
        return make_aborted_result(
            run.schedule, run.label, run.replay, "the run was killed", detail
        )


def digest_elsewhere(schedule: Schedule) -> str:
    """Repeat a run in a new interpreter, and return the hash (digest) of what happened.

    The new interpreter uses a different `PYTHONHASHSEED`.
    """
    command = [sys.executable, "-m", "peerdisco_sim", "replay", "-", "--digest"]
    environment = {
        **os.environ,
        "PYTHONHASHSEED": OTHER_HASH_SEED,
        "PYTHONPATH": os.pathsep.join(filter(None, sys.path)),
    }
    process = subprocess.run(  # noqa: S603 - our own interpreter and module
        command, input=schedule.encode(), env=environment, capture_output=True, check=False
    )
    return process.stdout.decode().strip() or process.stderr.decode()[-2000:]


def find_digest_mismatches(pairs: Iterable[tuple[Run, Result]]) -> Sequence[str]:
    """Check that runs are reproducible, by repeating each in another interpreter.

    Returns a message for each run whose hash (digest) differs.
    """
    lines = []
    for run, result in pairs:
        digest = digest_elsewhere(run.schedule)
        if digest != result.digest:
            replay = f"PYTHONHASHSEED={OTHER_HASH_SEED} {run.replay}  # {code_version()}"
            difference = f"digest {result.digest} here, {digest} elsewhere"
            lines.append(f"{run.label}: {difference}; replay: {replay}")
    return lines
