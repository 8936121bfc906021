"""A cluster of the last release is upgraded node by node while it works."""

import io
import re
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from datetime import datetime, timedelta, timezone
from pathlib import Path
from typing import Self

import pytest

from peerdisco import DDFS, Job, connect, result_iterator
from peerdisco.messages import WIRE
from peerdisco.node.coordination.state.transitions.job import RESTARTED
from tests.released.nodes import LAST, RELEASES, ROOT, Node, run_three

TEXT = [f"w{number % 7} w{number % 11}" for number in range(16)]
TRUTH = Counter(word for line in TEXT for word in line.split())
TASKS = 12
REST_S = 0.5
"""Between two works of the load, which would else take all processors."""

pytestmark = [pytest.mark.slow, pytest.mark.timeout(400)]

LATE_CONNECTION = re.compile(r"Traceback.*\n.*selector_events.py.*__del__\n.*_server._detach")
"""What asyncio prints at exit if it has accepted a connection while its server was closing."""


@pytest.fixture(scope="module")
def released(source_of: Callable[[str], Path]) -> Path:
    """The source of the release."""
    return source_of(LAST)


@pytest.fixture
def cluster(released: Path, tmp_path: Path) -> Iterator[list[Node]]:
    """Three nodes of the release."""
    nodes = [Node(tmp_path, f"node-{number}", ("--slots", "2")) for number in (1, 2, 3)]
    try:
        run_three(nodes, released)
        yield nodes
    finally:
        for node in nodes:
            node.stop()


def count(line: str, params: float) -> Iterator[tuple[tuple[datetime, str], int]]:
    """Keys that releases partition in different ways: a word is counted whole all the same."""
    time.sleep(params)
    for word in line.split():
        yield (datetime(2026, 1, 1, tzinfo=timezone(timedelta(hours=len(word)))), word), 1


def add(
    pairs: Iterator[tuple[tuple[datetime, str], int]], params: float
) -> Iterator[tuple[str, int]]:
    from peerdisco.util import kvgroup

    for (_, word), counts in kvgroup(sorted(pairs)):
        yield word, sum(counts)


def counts_of(job: Job) -> Counter[str]:
    return Counter(dict(result_iterator(job.wait(timeout=120))))


def count_words(peers: str, name: str, *, pause_s: float = 0.0, isolated: bool = False) -> Job:
    inputs = [f"raw://{line}" for line in TEXT]
    return Job(name, peer=peers).run(
        input=inputs, map=count, reduce=add, params=pause_s, partitions=3, isolated=isolated
    )


def name_release(line: str, params: str) -> Iterator[tuple[int, int]]:
    """Count the wire version of the worker's release. The task "held" waits for a file."""
    import os

    from peerdisco import messages

    while line == "held" and not os.path.exists(params):
        time.sleep(0.05)
    yield messages.WIRE, 1


def count_releases(peers: str, name: str, gate: Path, *, is_held: bool = False) -> Job:
    inputs = ["raw://free"] * (TASKS - is_held) + ["raw://held"] * is_held
    return Job(name, peer=peers).run(input=inputs, map=name_release, params=str(gate))


def releases_of(job: Job) -> Counter[int]:
    return Counter(wire for wire, _ in result_iterator(job.wait(timeout=120)))


def wait_until_held(job: Job, event: str = "New job") -> None:
    """Return when the job has this event, and after it all tasks but one are done."""
    deadline = time.monotonic() + 60
    while True:
        has_event = any(one.text.startswith(event) for one in job.cluster.events(job.name))
        view = job.cluster.job(job.name)
        if has_event and view.stages and view.stages[0].done == TASKS - 1:
            return
        assert time.monotonic() < deadline, view
        time.sleep(0.1)


def file_of(number: int) -> bytes:
    """Some are large enough for movers."""
    return b"%d " % number * (1000 if number % 4 else 600_000)


class Load:
    """Jobs, appends and files, one after the other until told otherwise, each judged."""

    def __init__(self, nodes: Sequence[Node]) -> None:
        self.peers = ",".join(node.http for node in nodes)
        self.ddfs = DDFS(self.peers)
        self.done = {"job": 0, "append": 0, "file": 0}
        self.faults: list[str] = []
        self._over = threading.Event()
        works = (self._job, self._append, self._file)
        self._threads = [
            threading.Thread(target=self._repeat, args=work)
            for work in zip(self.done, works, strict=True)
        ]

    def __enter__(self) -> Self:
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._over.set()
        for thread in self._threads:
            thread.join()

    def _repeat(self, what: str, work: Callable[[int], None]) -> None:
        while not self._over.wait(REST_S):
            try:
                work(self.done[what])
            except Exception as error:
                self.faults.append(f"{what} {self.done[what]}: {error!r}")
                return
            self.done[what] += 1

    def _job(self, _number: int) -> None:
        assert counts_of(count_words(self.peers, "load")) == TRUTH

    def _append(self, number: int) -> None:
        self.ddfs.tag("load:appends", [[f"raw://{number}"]])

    def _file(self, number: int) -> None:
        self.ddfs.push("load:files", [(io.BytesIO(file_of(number)), f"file-{number}")])

    def check(self) -> None:
        """All that was acknowledged is there, once."""
        assert [] == self.faults
        assert all(self.done.values())
        told = sorted(self.ddfs.urls("load:appends"), key=str)
        assert sorted(([f"raw://{n}"] for n in range(self.done["append"])), key=str) == told
        found = sorted(file.read() for file in self.ddfs.pull("load:files"))
        assert sorted(file_of(n) for n in range(self.done["file"])) == found


@pytest.mark.ci
def test_a_cluster_is_upgraded_node_by_node_under_load(cluster: list[Node], released: Path) -> None:
    """The first one is put back once: whoever has doubts after one node can return."""
    first, *others = cluster
    with Load(cluster) as load:
        long = count_words(load.peers, "long", pause_s=1.5)
        for source in (ROOT, released, ROOT):
            first.run(source)
            first.wait_ready(3)
        assert TRUTH == counts_of(count_words(first.http, "choosy", isolated=True))
        for node in others:
            node.run(ROOT)
            node.wait_ready(3)
        assert TRUTH == counts_of(long)
        newer = count_words(load.peers, "newer", pause_s=1, isolated=True)
        others[0].run(released)
        others[0].wait_ready(3)
        assert TRUTH == counts_of(newer)
    load.check()
    logs = "".join(node.log.read_text() for node in cluster)
    assert "Traceback" not in LATE_CONNECTION.sub("", logs)


@pytest.mark.skipif(RELEASES[LAST].wire == WIRE, reason="the wire version has not changed")
def test_a_job_has_the_result_of_one_release(
    cluster: list[Node], released: Path, tmp_path: Path
) -> None:
    """Whoever coordinates it, and although an older node has its log again in the end."""
    first, *others = cluster
    peers, gate = ",".join(node.http for node in cluster), tmp_path / "gate"
    across = count_releases(peers, "across", gate, is_held=True)
    wait_until_held(across)
    first.run(ROOT)
    first.wait_ready(3)
    for coordinator in (first, others[0]):
        amid = count_releases(coordinator.http, "amid", gate)
        assert {RELEASES[LAST].wire: TASKS} == releases_of(amid)
    for node in others:
        node.run(ROOT)
        node.wait_ready(3)
    wait_until_held(across, RESTARTED)
    first.run(released)
    first.wait_ready(3)
    gate.touch()
    assert {WIRE: TASKS} == releases_of(across)
    assert not any("Traceback" in node.log.read_text() for node in cluster)


def test_a_new_node_that_returns_to_the_last_release_admits_no_other_user(
    released: Path, tmp_path: Path
) -> None:
    node = Node(tmp_path, "node", ())
    try:
        for source in (ROOT, released):
            node.run(source)
            node.wait_ready()
        notices = connect(node.http).status().facts.notices
    finally:
        node.stop()
    assert "Every user of these machines" not in str(notices)
