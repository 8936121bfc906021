"""Makes the README's picture: a job on three real daemons, after its coordinator was killed."""

import os
import random
import sys
import time
from contextlib import closing
from pathlib import Path
from tempfile import TemporaryDirectory

from peerdisco import Job, increment_counter, per_process
from peerdisco.demo.nodes import daemons
from tests.browser import Browser
from tests.peerdisco.end_to_end.conftest import client, wait_until


def load_visits():
    time.sleep(1)
    return visits


def visits(day, params):
    """Takes its time, so that there is something to watch."""
    del params
    draw = random.Random(day)
    time.sleep(draw.uniform(0.8, 2.2))
    increment_counter("days")
    increment_counter("visits of robots", draw.randrange(900))
    return [(f"/page/{draw.randrange(5000)}", 1) for _ in range(20_000)]


def total(pairs, params):
    del params
    time.sleep(random.uniform(2, 5))
    yield "visits", sum(count for _, count in pairs)


def main(path):
    os.environ["DISCO_JOB_OWNER"] = "reports"
    with (
        TemporaryDirectory() as work,
        daemons(Path(work), 3, ("--slots", "3")) as nodes,
        closing(Browser(Path(work, "profile"))) as browser,
    ):
        cluster = client(nodes[2])
        wait_until(lambda: cluster.status().verdict.can_lose == 1, "a node may be lost")
        days = [f"raw://{day}" for day in range(60)]
        job = Job("visits", cluster).run(
            input=days, map=per_process(load_visits), reduce=total, partitions=18
        )
        cluster.session.close()
        browser.emulate(1280, 950)
        browser.call("Emulation.setScrollbarsHidden", hidden=True)
        browser.visit(f"http://{nodes[0].http}/jobs/{job.name}")
        time.sleep(4)
        nodes[2].kill()
        browser.until(r"/\b([6-9]|1[0-2]) of 18 tasks done/.test(document.body.innerHTML)")
        # A progress bar that is still growing would disagree with its numbers.
        browser.until("document.getAnimations().length === 0")
        browser.screenshot(path, whole=False)


if __name__ == "__main__":
    main(sys.argv[1])
