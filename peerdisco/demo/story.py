"""The steps of the demo, its input text, and the report that it prints."""

import contextlib
import os
import signal
import sysconfig
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Iterator
from itertools import cycle
from pathlib import Path
from typing import Any

import msgspec

from peerdisco.client import DDFS, Job, result_iterator
from peerdisco.demo.nodes import DaemonProcess, daemons
from peerdisco.errors import PeerdiscoError, TimedOut
from peerdisco.util import kvgroup
from peerdisco_common.plural import plural
from peerdisco_common.rest.jobs import JobView
from peerdisco_common.urls import tag_url

NODES = 3
MAP_TASKS_MIN = 16
REDUCE_TASKS = 4
TAG = "demo:text"
POLL_S = 0.01
KILL_WAIT_S = 60.0
FAILOVER_WAIT_S = 60.0
JOB_TIMEOUT_S = 300.0

type Echo = Callable[[str], None]

TEXT_BYTES_MIN = 20_000_000


class DemoReport(msgspec.Struct, frozen=True, kw_only=True):
    """The outcome of the demo.

    Attributes:
        bytes: The size of the input text.
        killed: Name of the node that coordinated the job when it was killed.
        failover_s: Seconds from the kill until another coordinator assigned the next attempt.
        job_s: Seconds from the job's submission to its end.
        records: The number of distinct words.
        exact: Whether every word's count equals that of a single process.
        ui: The web page of a surviving node; reachable only with --keep.
    """

    nodes: int
    bytes: int
    map_tasks: int
    killed: str
    failover_s: float
    job_s: float
    records: int
    exact: bool
    ui: str


def count_words(line: str, params: object) -> Iterator[tuple[str, int]]:
    """Yield (word, 1) for each word of a line. This is the demo's map function."""
    del params
    for word in line.split():
        yield word, 1


def sum_counts(pairs: Any, params: object) -> Iterator[tuple[str, int]]:
    """Yield each word with its total count. This is the demo's reduce function."""
    del params
    for word, counts in kvgroup(sorted(pairs)):
        yield word, sum(counts)


def run_demo(files: list[Path], echo: Echo, *, keep: bool = False) -> DemoReport:
    """Run the demo, and pass each step to `echo` as a line of text.

    With `keep` the two surviving nodes run on until the process is interrupted.
    """
    with tempfile.TemporaryDirectory(prefix="peerdisco-demo-") as directory:
        root = Path(directory)
        text = root / "text"
        size = write_text(text, files)
        echo(f"Starting {NODES} daemons on this machine, each a process with its own disk ...")
        began = time.monotonic()
        with daemons(root, NODES) as nodes:
            echo(f"  {_names(nodes)} form one cluster ({time.monotonic() - began:.1f} s).")
            report = _run_job(nodes, text, size, echo)
            if keep:
                echo(f"The cluster keeps running at {report.ui}. Press Ctrl-C to stop it.")
                with contextlib.suppress(KeyboardInterrupt):
                    signal.pause()
    return report


def _run_job(nodes: list[DaemonProcess], text: Path, size: int, echo: Echo) -> DemoReport:
    by_name = {node.name: node for node in nodes}
    peers = ",".join(node.http for node in nodes)
    _push(peers, text, size, echo)
    began = time.monotonic()
    job = Job("wordcount", peer=peers).run(
        input=[tag_url(TAG)], map=count_words, reduce=sum_counts, partitions=REDUCE_TASKS
    )
    job.cluster.ends_with_us = True
    echo(f"Submitted {job.name}: {size / 1e6:.1f} MB, {REDUCE_TASKS} reduce tasks.")
    victim = by_name[_wait_for_running_maps(job).coordinator]
    killed_at = time.time_ns() / 1e9
    victim.kill()
    echo(f"Killed {victim.name} (SIGKILL), the coordinator, while map tasks were running.")
    view, failover_s = _wait_for_successor(job, victim.name, killed_at)
    echo(f"  {view.coordinator} took over; the next task was assigned after {failover_s:.2f} s.")
    results = job.wait(timeout=JOB_TIMEOUT_S)
    job_s = time.monotonic() - began
    echo(f"The job finished after {job_s:.1f} s. Counting again in one process to compare ...")
    counted = Counter(dict(result_iterator(results)))
    exact = counted == _plain_count(text)
    echo(f"  {len(counted)} words: " + ("every count is exact." if exact else "COUNTS DIFFER!"))
    stages = {stage.name: stage.total for stage in job.status().stages}
    survivor = next(node for node in nodes if node is not victim)
    return DemoReport(
        nodes=len(nodes),
        bytes=size,
        map_tasks=stages["map"],
        killed=victim.name,
        failover_s=round(failover_s, 3),
        job_s=round(job_s, 3),
        records=len(counted),
        exact=exact,
        ui=f"http://{survivor.http}/",
    )


def _push(peers: str, text: Path, size: int, echo: Echo) -> None:
    began = time.monotonic()
    chunk_size = max(1, size // (MAP_TASKS_MIN + 1))
    _, urls = DDFS(peers).chunk(TAG, [text], chunk_size=chunk_size)
    echo(
        f"Pushed {size / 1e6:.1f} MB of text into DDFS as {plural(len(urls), 'blob')}, "
        f"{NODES} copies each ({time.monotonic() - began:.1f} s)."
    )


def _wait_for_running_maps(job: Job) -> JobView:
    """Wait until some maps are done and others run, and return the job's status."""
    deadline = time.monotonic() + KILL_WAIT_S
    while time.monotonic() < deadline:
        view = job.status()
        maps = view.stages[0] if view.stages else None
        if view.state.is_final:
            raise PeerdiscoError("the job ended before its coordinator could be killed")
        if maps is not None and maps.done and maps.running and view.coordinator:
            return view
        time.sleep(POLL_S)  # noqa: TID251 - a client's thread
    raise TimedOut(f"no map task was running {KILL_WAIT_S:.0f} s after the job was submitted")


def _wait_for_successor(job: Job, victim: str, killed_at: float) -> tuple[JobView, float]:
    """Wait until a new coordinator has assigned a task attempt.

    Returns the job's status, and the number of seconds that this took.
    """
    deadline = time.monotonic() + FAILOVER_WAIT_S
    while time.monotonic() < deadline:
        view = job.status()
        started = [
            attempt.started_at for attempt in view.attempts if attempt.started_at > killed_at
        ]
        if started and view.coordinator not in ("", victim):
            return view, min(started) - killed_at
        if view.state.is_final:
            raise PeerdiscoError("the job ended before another attempt was observed")
        time.sleep(POLL_S)  # noqa: TID251 - a client's thread
    raise TimedOut(f"no other node took over the job within {FAILOVER_WAIT_S:.0f} s")


def _plain_count(text: Path) -> Counter[str]:
    """Count the words in one process, escaping undecodable bytes as a job does."""
    with text.open(encoding="utf-8-sig", errors="backslashreplace", newline="\n") as lines:
        return Counter(word for line in lines for word in line.split())


def _names(nodes: list[DaemonProcess]) -> str:
    return ", ".join(f"{node.name} (pid {node.pid})" for node in nodes)


def write_text(target: Path, files: list[Path], size_min: int = TEXT_BYTES_MIN) -> int:
    """Write the demo's input text to `target`, and return its size in bytes.

    The given files are written once each. Without files, the Python installation's source files are
    repeated in a fixed order until the text has `size_min` bytes.
    """
    size = 0
    with target.open("wb") as out:
        for piece in map(_read_lines, files) if files else _endless_sources():
            size += out.write(piece)
            if not files and size >= size_min:
                break
    return size


def _endless_sources() -> Iterator[bytes]:
    sources = _python_sources()
    assert sources, "this Python installation has no source files; pass text files instead"
    # Some tests of other encodings are not UTF-8.
    return filter(_is_utf8, map(_read_lines, cycle(sources)))


def _python_sources() -> list[Path]:
    roots = [Path(sysconfig.get_path(name)) for name in ("stdlib", "purelib")]
    unique = dict.fromkeys(path for root in roots for path in sorted(root.rglob("*.py")))
    return [path for path in unique if path.is_file() and os.access(path, os.R_OK)]


def _read_lines(path: Path) -> bytes:
    content = path.read_bytes()
    return content if content.endswith(b"\n") else content + b"\n"


def _is_utf8(content: bytes) -> bool:
    try:
        content.decode()
    except UnicodeDecodeError:
        return False
    return True
