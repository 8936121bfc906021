"""Measures what the web UI costs one node in a large cluster.

    make bench NAME=pages                                    about eight minutes
    make bench NAME=pages ARGS="--size 0.05 --seconds 3"     a quick run
    make bench NAME=pages ARGS="--inputs /tmp/pages"         keep the data for the next run

The cluster has 200 nodes, 10,000 jobs, 100,000 tags and one job of 50,000 tasks. The measured node
is a real daemon in its own process, whose event loop is timed. It stores its share of the data and
coordinates the large job.

The other nodes also run the real code, with their own ports, TLS, gossip and stores. However, they
share one process, and so respond one after another. Their tasks run no code, and they do not repair
replicas. All nodes probe less often and have longer timeouts than usual. The jobs and tags are
copies of real ones, written directly to the stores. Requests are sent as a browser would send them,
over HTTP on loopback.

Every page in the route table is measured before the job, while it runs, and after it has finished:

    cold    The first visit, which opens connections, compiles templates and finds nothing cached.
    visit   The slowest of the later visits, each of which follows a pause, and their CPU time.
    tabs    Ten open tabs that refresh as `live.js` does. All pages are measured in groups of ten,
            and the most expensive live page in ten tabs. The node's idle cost, measured just
            before and after, is subtracted. Tabs are not measured before the job.

The last line of output is a JSON object with these figures:

    page_ms_max        The slowest visit or refresh. `cold_ms_max` is the slowest first visit.
    loop_ms_max        The CPU time of the longest callback or garbage collection, including cold
                       visits. `turn_ms_max` is the longest iteration of the event loop.
    ten_tabs_cpu_pct   The most CPU usage that ten tabs add to `idle_cpu_pct`, the idle usage.
    count_cpu_s        The CPU time to count the sizes of all tags, which a visit to `/data` starts
                       in the background. Open tabs repeat it too rarely to affect their figure.
    counting_ms_max    The slowest visit during such a count.
    search_cpu_s       The CPU time to read all jobs, which the first search by state or owner
                       needs after the node has started.
"""

import argparse
import json
import math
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
from pages_parts.browser import Tab, list_page_paths, open_tabs, refresh_tabs
from pages_parts.cluster import Cluster, Cost

TABS = 10
VISITS = usually(2, trial=1)
PAUSE_SHARE = 0.25
"""The pause between two rounds of visits, as a fraction of `--seconds`."""
CAUSE_MS_MIN = 20.0
"""The report names the cause if the event loop is blocked for longer than this."""


class Measurement:
    """Measures the cost of web UI pages, and prints the results.

    The largest value of each figure is kept in `maxima`.
    """

    def __init__(self, cluster: Cluster, seconds: float) -> None:
        self._cluster = cluster
        self._seconds = seconds
        self._idle_pct = 0.0
        self._live: set[str] = set()
        self.maxima: dict[str, float] = defaultdict(float)

    def measure_pages(self, pages: Sequence[str]) -> None:
        """Measure these pages in the cluster's present state."""
        time.sleep(self._seconds / 2)
        cpu_ms = self.measure_visits(pages)
        self._idle_pct = self._measure_idle()
        groups = math.ceil(len(pages) / TABS)
        for first in range(usually(groups, trial=1)):
            # A group with fewer than TABS pages is filled up with other pages.
            different = list(dict.fromkeys([*pages[first::groups], *pages]))[:TABS]
            self._measure_tabs(f"different pages, group {first + 1} of {groups}", different)
        costliest = max((page for page in pages if page in self._live), key=cpu_ms.__getitem__)
        self._measure_tabs(costliest, [costliest] * TABS)

    def _measure_idle(self) -> float:
        time.sleep(self._seconds / 2)  # work for closed tabs continues for a while
        with self._cluster.measure_cost() as idle:
            time.sleep(self._seconds)
        self._record(idle_cpu_pct=idle.cpu_pct, idle_loop_ms_max=idle.blocked_ms)
        print(f"{'idle':60}{idle.cpu_pct:8.1f} % of a core{_format_blocking(idle)}")
        return idle.cpu_pct

    def measure_visits(self, pages: Sequence[str]) -> dict[str, float]:
        """Visit each page repeatedly, and return each page's highest CPU cost in ms.

        The first visit to a page is not counted.
        """
        visits: dict[str, list[tuple[float, Cost]]] = defaultdict(list)
        for number in range(1 + VISITS):
            # Alternate the direction, since a page may benefit from what the previous page cached.
            for page in reversed(pages) if number % 2 else pages:
                with closing(Tab(self._cluster.node.http, page)) as tab:
                    with self._cluster.measure_cost() as cost:
                        visits[page].append((tab.load(), cost))
                    if tab.is_live:
                        self._live.add(page)
                if page == "/data":
                    self._measure_background(
                        "count_cpu_s", "sizes of all tags", self._cluster.finish_count
                    )
                if page == "/jobs?state=failed" and not number:
                    self._measure_background(
                        "search_cpu_s", "reading all jobs", self._cluster.finish_search
                    )
            with self._cluster.measure_cost() as afterwards:
                time.sleep(PAUSE_SHARE * self._seconds)
            self._record(loop_ms_max=afterwards.blocked_ms, turn_ms_max=afterwards.turn_ms)
        print(f"{'milliseconds':60}{'cold':>8}{'its CPU':>8}{'visit':>8}{'its CPU':>8}")
        cpu_ms = {}
        for page, [(cold_ms, cold), *later] in visits.items():
            page_ms = max(took_ms for took_ms, _ in later)
            cpu_ms[page] = 1000 * max(cost.cpu_s for _, cost in later)
            longest = max((cost for _, cost in visits[page]), key=lambda cost: cost.blocked_ms)
            turn_ms = max(cost.turn_ms for _, cost in visits[page])
            self._record(cold_ms_max=cold_ms, page_ms_max=page_ms, page_cpu_ms_max=cpu_ms[page])
            self._record(loop_ms_max=longest.blocked_ms, turn_ms_max=turn_ms)
            figures = f"{cold_ms:8.0f}{1000 * cold.cpu_s:8.0f}{page_ms:8.0f}{cpu_ms[page]:8.0f}"
            print(f"{_shorten(page):60}{figures}{_format_blocking(longest)}", flush=True)
        return cpu_ms

    def measure_while_counting(self, pages: Sequence[str]) -> None:
        """Measure the response times of pages while the node counts the sizes of all tags."""
        for page in pages:
            self._cluster.begin_count()
            with closing(Tab(self._cluster.node.http, page)) as tab:
                self._record(counting_ms_max=tab.load())
        self._cluster.finish_count()

    def _measure_background(self, figure: str, title: str, wait: Callable[[], None]) -> None:
        """Measure the background work that a page visit has started on the node.

        The measurement lasts until the function `wait` returns.
        """
        with self._cluster.measure_cost() as cost:
            wait()
        self._record(**{figure: cost.cpu_s}, loop_ms_max=cost.blocked_ms, turn_ms_max=cost.turn_ms)
        if cost.seconds > 1:
            print(f"{title:60}{cost.cpu_s:8.1f} CPU s{_format_blocking(cost)}", flush=True)

    def _measure_tabs(self, title: str, pages: Sequence[str]) -> None:
        with ExitStack() as stack:
            tabs = open_tabs(stack, self._cluster.node.http, pages)
            with self._cluster.measure_cost() as cost:
                page_ms = refresh_tabs(tabs, self._seconds)
        before_pct = self._idle_pct
        self._idle_pct = self._measure_idle()
        added_pct = cost.cpu_pct - (before_pct + self._idle_pct) / 2
        self._record(ten_tabs_cpu_pct=added_pct, page_ms_max=page_ms)
        self._record(loop_ms_max=cost.blocked_ms, turn_ms_max=cost.turn_ms)
        figures = f"{added_pct:8.1f} % more, the slowest {page_ms:.0f} ms"
        print(f"{_shorten('ten tabs: ' + title):60}{figures}{_format_blocking(cost)}", flush=True)

    def _record(self, **figures: float) -> None:
        for name, figure in figures.items():
            self.maxima[name] = max(self.maxima[name], round(figure, 1))


def _shorten(text: str) -> str:
    return text if len(text) < 60 else f"{text[:24]}…{text[-34:]}"


def _format_blocking(cost: Cost) -> str:
    cause = f" by {cost.blocked_by}" if cost.blocked_ms > CAUSE_MS_MIN else ""
    return f"   loop blocked for {cost.blocked_ms:.0f} ms{cause}"


def list_pages(cluster: Cluster, folder: Path, job: str) -> list[str]:
    """Return the URL paths of all pages, using `job` for the pages of a job."""
    job_names = data.examples(folder)
    members = cluster.node.ask("GET", "/api/v1/members")["members"]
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
    return list(dict.fromkeys([*list_page_paths(cluster.routes, examples), *small]))


def measure(folder: Path, size: data.Size, seconds: float) -> dict[str, float]:
    """Start the cluster whose data is in `folder`, and return the worst value of each figure."""
    with closing(Cluster(folder, size)) as cluster:
        cluster.start()
        measurement = Measurement(cluster, seconds)
        print("\nBefore the job")
        pages = list_pages(cluster, folder, data.examples(folder)["ready"])
        measurement.measure_visits(pages)
        measurement.measure_while_counting(pages)
        job = cluster.begin_job()
        pages = list_pages(cluster, folder, job)
        print(f"\nWhile {cluster.job(job)['coordinator']} coordinates the job")
        measurement.measure_pages(pages)
        if cluster.job(job)["finished_at"]:
            raise SystemExit("the job finished before the measurement was complete")
        cluster.end_job(job)
        print(f"\nAfter the job has finished ({cluster.job(job)['state']})")
        measurement.measure_pages(pages)
        return {**measurement.maxima, "pages": len(pages)}


def main() -> None:
    """Measure and print the results."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument(
        "--size", type=float, default=1.0, help="factor for all of the cluster's sizes"
    )
    parser.add_argument("--seconds", type=float, default=10.5, help="how long the tabs stay open")
    parser.add_argument("--inputs", type=Path, help="a folder that caches the generated inputs")
    options = parser.parse_args()
    before = print_machine()
    size = data.Size().times(options.size)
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
