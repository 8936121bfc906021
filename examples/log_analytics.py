"""Analyse a web server's log, and report the visits, response times and errors of each page.

The map function extracts the fields that the report needs from each line. The reduce function
summarises the requests for each page.
"""

import random
import re
from collections import Counter
from collections.abc import Iterable, Iterator
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory
from typing import Any

from peerdisco import Job, result_iterator
from peerdisco.util import kvgroup

PAGES = {"/": 20, "/search": 180, "/cart": 60, "/pay": 90}
"""The typical response time of each page, in milliseconds."""

LINE = re.compile(r'\S+ \[(?P<time>.+?)\] "GET (?P<page>\S+)" (?P<status>\d+) (?P<ms>\d+)')


def make_log(path: Path, count: int) -> None:
    """Write one day's access log, in which /pay often fails between 14:00 and 15:00."""
    rng = random.Random(2)
    with path.open("w") as log:
        for number in range(count):
            minute = number * 24 * 60 // count
            page = rng.choice(list(PAGES))
            status, ms = 200, int(PAGES[page] * rng.uniform(0.5, 1.5))
            if page == "/pay" and minute // 60 == 14 and rng.random() < 0.8:
                status, ms = 503, 30_000
            time = f"2026-05-04 {minute // 60:02}:{minute % 60:02}"
            log.write(f'10.0.0.{rng.randrange(256)} [{time}] "GET {page}" {status} {ms}\n')


def measure(line: str, params: Any) -> Iterator[tuple[str, tuple[str, int, int]]]:
    if match := LINE.match(line):
        yield match["page"], (match["time"][11:13], int(match["status"]), int(match["ms"]))


def summarise(records: Iterable[Any], params: Any) -> Iterator[tuple[str, tuple[Any, ...]]]:
    """Yield each page's visits, median response time, errors, and the hour with most errors."""
    for page, requests in kvgroup(records):
        hours, statuses, times = zip(*requests, strict=True)
        errors = Counter(
            hour for hour, status in zip(hours, statuses, strict=True) if status >= 500
        )
        worst = f"{errors.most_common(1)[0][0]}:00" if errors else "-"
        yield page, (len(times), int(median(times)), errors.total(), worst)


if __name__ == "__main__":
    with TemporaryDirectory() as folder:
        log = Path(folder) / "access.log"
        make_log(log, 20_000)
        job = Job("log").run(input=[log], map=measure, reduce=summarise, sort=True, partitions=2)
        print("page      visits  median ms  errors  worst hour")
        for page, (visits, ms, errors, worst) in sorted(result_iterator(job.wait())):
            print(f"{page:8}{visits:8}{ms:11}{errors:8}  {worst}")
