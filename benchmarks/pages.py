"""What the pages cost a node among 200, with 10,000 jobs, 100,000 tags and a job of 50,000 tasks.

    make bench NAME=pages                                    about eight minutes
    make bench NAME=pages ARGS="--size 0.05 --seconds 3"     a quick look
    make bench NAME=pages ARGS="--inputs /tmp/pages"         keeps the data for the next run

The measured node is the daemon in a process of its own, with a stopwatch on its event loop. It
stores its share of the data and coordinates the large job. The other nodes are the product's too,
with their own ports, TLS, gossip and stores, but they share one process, and so respond one after
the other. Their tasks run no code, and they do not repair; all nodes probe seldom and wait longer
for each other than usual. The jobs and tags are copies of real ones, written straight to the
stores. Requests are a browser's, over HTTP on loopback.

Every page of the route table is visited before the job, and measured while it runs and when it has
ended:

    cold    the first visit of each: connections are opened, templates compiled, nothing is cached
    visit   the slowest of the further visits, which follow a pause; and the CPU time of that
    tabs    all pages in tens, and ten of the costliest live one, which refresh as `live.js` does;
            less the node's cost without them, just before and after

The last line is one JSON object:

    page_ms_max        the slowest visit or refresh; `cold_ms_max` has the first visits
    loop_ms_max        the longest callback or garbage collection meanwhile, cold visits included,
                       in CPU time; `turn_ms_max` has all callbacks that were due together
    ten_tabs_cpu_pct   the most that ten tabs add to `idle_cpu_pct`, the node's cost without any
    count_cpu_s        the sizes of all tags, which a visit of `/data` counts in the background;
                       open tabs repeat that too seldom to show in their figure
    counting_ms_max    the slowest visit during such a count
    search_cpu_s       reading all jobs, which a search by state or owner needs once after a start
"""

from __future__ import annotations

import argparse
import json
import shutil
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable, Sequence
from contextlib import ExitStack, closing
from pathlib import Path

from common_parts.reference import print_machine, reference_s
from common_parts.trial import usually
from jobs_parts.data import make_once
from pages_parts import data
from pages_parts.browser import Tab, addresses, keep_fresh, opened
from pages_parts.cluster import Cluster, Spent

TABS = 10
VISITS = usually(2, trial=1)
PAUSE_SHARE = 0.25
"""The pause between two rounds of visits, as a fraction of `--seconds`."""
NAMED_MS = 20.0
"""The report names the cause if the event loop is blocked for longer than this."""


class Measurement:
    """Measures pages, prints the figures and keeps the largest of each kind."""

    def __init__(self, cluster: Cluster, seconds: float) -> None:
        self._cluster = cluster
        self._seconds = seconds
        self._idle_pct = 0.0
        self._live: set[str] = set()
        self.most: dict[str, float] = defaultdict(float)

    def of(self, pages: Sequence[str]) -> None:
        """Measure these pages in the cluster's present state."""
        time.sleep(self._seconds / 2)
        cpu_ms = self.visits(pages)
        self._idle_pct = self._idle()
        groups = -(-len(pages) // TABS)
        for first in range(usually(groups, trial=1)):
            different = list(dict.fromkeys([*pages[first::groups], *pages]))[:TABS]
            self._tabs(f"different ones, {first + 1} of {groups}", different)
        costliest = max((page for page in pages if page in self._live), key=cpu_ms.__getitem__)
        self._tabs(costliest, [costliest] * TABS)

    def _idle(self) -> float:
        time.sleep(self._seconds / 2)  # what the node does for tabs ends a while after them
        with self._cluster.spending() as idle:
            time.sleep(self._seconds)
        self._note(idle_cpu_pct=idle.cpu_pct, idle_loop_ms_max=idle.hold_ms)
        print(f"{'idle':60}{idle.cpu_pct:8.1f} % of a core{_held(idle)}")
        return idle.cpu_pct

    def visits(self, pages: Sequence[str]) -> dict[str, float]:
        """Visit each page repeatedly, and return its highest CPU milliseconds after the first."""
        visits: dict[str, list[tuple[float, Spent]]] = defaultdict(list)
        for number in range(1 + VISITS):
            # Alternate the direction, since a page may benefit from what the previous page cached.
            for page in reversed(pages) if number % 2 else pages:
                with closing(Tab(self._cluster.node.http, page)) as tab:
                    with self._cluster.spending() as spent:
                        visits[page].append((tab.load(), spent))
                    self._live.update([page] * tab.is_live)
                if page == "/data":
                    self._finish("count_cpu_s", "sizes of all tags", self._cluster.finish_count)
                if page == "/jobs?state=failed" and not number:
                    self._finish("search_cpu_s", "reading all jobs", self._cluster.finish_search)
            with self._cluster.spending() as afterwards:
                time.sleep(PAUSE_SHARE * self._seconds)
            self._note(loop_ms_max=afterwards.hold_ms, turn_ms_max=afterwards.turn_ms)
        print(f"{'milliseconds':60}{'cold':>8}{'its CPU':>8}{'visit':>8}{'its CPU':>8}")
        cpu_ms = {}
        for page, [(cold_ms, cold), *later] in visits.items():
            page_ms = max(took_ms for took_ms, _ in later)
            cpu_ms[page] = 1000 * max(spent.cpu_s for _, spent in later)
            longest = max((spent for _, spent in visits[page]), key=lambda spent: spent.hold_ms)
            turn_ms = max(spent.turn_ms for _, spent in visits[page])
            self._note(cold_ms_max=cold_ms, page_ms_max=page_ms, page_cpu_ms_max=cpu_ms[page])
            self._note(loop_ms_max=longest.hold_ms, turn_ms_max=turn_ms)
            figures = f"{cold_ms:8.0f}{1000 * cold.cpu_s:8.0f}{page_ms:8.0f}{cpu_ms[page]:8.0f}"
            print(f"{_short(page):60}{figures}{_held(longest)}", flush=True)
        return cpu_ms

    def while_counting(self, pages: Sequence[str]) -> None:
        """Visit these pages while the sizes of all tags are counted."""
        for page in pages:
            self._cluster.begin_count()
            with closing(Tab(self._cluster.node.http, page)) as tab:
                self._note(counting_ms_max=tab.load())
        self._cluster.finish_count()

    def _finish(self, figure: str, title: str, wait: Callable[[], None]) -> None:
        """Measure the background work that a visit has started, until `wait` returns."""
        with self._cluster.spending() as spent:
            wait()
        self._note(**{figure: spent.cpu_s}, loop_ms_max=spent.hold_ms, turn_ms_max=spent.turn_ms)
        if spent.seconds > 1:
            print(f"{title:60}{spent.cpu_s:8.1f} CPU s{_held(spent)}", flush=True)

    def _tabs(self, title: str, pages: Sequence[str]) -> None:
        with ExitStack() as stack:
            tabs = opened(stack, self._cluster.node.http, pages)
            with self._cluster.spending() as spent:
                page_ms = keep_fresh(tabs, self._seconds)
        before_pct, self._idle_pct = self._idle_pct, self._idle()
        added_pct = spent.cpu_pct - (before_pct + self._idle_pct) / 2
        self._note(ten_tabs_cpu_pct=added_pct, page_ms_max=page_ms)
        self._note(loop_ms_max=spent.hold_ms, turn_ms_max=spent.turn_ms)
        figures = f"{added_pct:8.1f} % more, the slowest {page_ms:.0f} ms"
        print(f"{_short('ten tabs: ' + title):60}{figures}{_held(spent)}", flush=True)

    def _note(self, **figures: float) -> None:
        for name, figure in figures.items():
            self.most[name] = max(self.most[name], round(figure, 1))


def _short(text: str) -> str:
    return text if len(text) < 60 else f"{text[:24]}…{text[-34:]}"


def _held(spent: Spent) -> str:
    cause = f" by {spent.held_by}" if spent.hold_ms > NAMED_MS else ""
    return f"   loop held {spent.hold_ms:.0f} ms{cause}"


def pages_of(cluster: Cluster, folder: Path, job: str) -> list[str]:
    """Return the URL paths of all pages, using `job` for the pages of a job."""
    job_names, members = (
        data.examples(folder),
        cluster.node.ask("GET", "/api/v1/members")["members"],
    )
    examples = {
        "jobs": [job],
        "stages": ["0"],
        "tasks": ["0"],
        "plan": ["drain"],
        "schedules": [],  # This cluster has none, so only their list is measured.
        "data": [data.LONG_TAG, data.TEXT_TAG],
        "nodes": [members[-1]["id"]],
    }
    small = f"/jobs/{job_names['ready']}", f"/jobs/{job_names['failed']}"
    return list(dict.fromkeys([*addresses(cluster.routes, examples), *small]))


def measure(folder: Path, size: data.Size, seconds: float) -> dict[str, float]:
    """Start the cluster whose data is in `folder`, and return the worst value of each figure."""
    with closing(Cluster(folder, size)) as cluster:
        cluster.start()
        measurement = Measurement(cluster, seconds)
        print("\nBefore the job")
        pages = pages_of(cluster, folder, data.examples(folder)["ready"])
        measurement.visits(pages)
        measurement.while_counting(pages)
        job = cluster.begin_job()
        pages = pages_of(cluster, folder, job)
        print(f"\nWhile {cluster.job(job)['coordinator']} coordinates the job")
        measurement.of(pages)
        if cluster.job(job)["finished_at"]:
            raise SystemExit("the job has ended while it was measured")
        cluster.end_job(job)
        print(f"\nWhen it is {cluster.job(job)['state']}")
        measurement.of(pages)
        return {**measurement.most, "pages": len(pages)}


def main() -> None:
    """Measure and print the results."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--size", type=float, default=1.0, help="of everything, times the usual")
    parser.add_argument("--seconds", type=float, default=10.5, help="for which tabs stay open")
    parser.add_argument("--inputs", type=Path, help="a folder that keeps them for the next run")
    options = parser.parse_args()
    before, size = print_machine(), data.Size().times(options.size)
    with tempfile.TemporaryDirectory(prefix="peerdisco-bench-") as directory:
        folder = Path(directory) / "cluster"
        inputs = options.inputs.absolute() / f"pages-{options.size:g}" if options.inputs else folder
        make_once(inputs, data.make, options.size)
        if inputs != folder:
            shutil.copytree(inputs, folder)
        figures = measure(folder, size, options.seconds)
    print(json.dumps(figures | size._asdict() | {"reference_s": [before, reference_s()]}))


if __name__ == "__main__":
    main()
