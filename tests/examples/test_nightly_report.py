"""`examples/nightly_report.py` runs on a schedule on three nodes, while nodes are killed.

The environment variable NIGHTLY_LOADS sets the number of loads. Use 30 for a thorough run.
"""

import os
import random
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import pytest

import peerdisco
from tests.peerdisco.end_to_end.conftest import client, forked_daemons, wait_until
from tests.postgres import IS_INSTALLED, MISSING, postgres
from tests.provider import provider

pytestmark = pytest.mark.ci

EXAMPLE = Path(__file__).parents[2] / "examples/nightly_report.py"
LOADS = int(os.environ.get("NIGHTLY_LOADS", "2"))
LOAD_S_MAX = 150
NEW_REVIEWS = 20
STEPS = ("calls", "write_sql@", "read_sql@", "dataset-reviews-rows@", "dataset-reviews@")
"""In each load, a node is killed soon after the API calls or one of these jobs have begun."""
INSERT = "insert into reviews (product, body) values (%s, %s)"
EXPECTED_REPORT = """
    select product, count(*), count(*) filter (where body like '%wonderful%')
    from reviews group by 1 order by 1
"""


def change_reviews(database, load, generator):
    for number in range(NEW_REVIEWS):
        body = f"{load}.{number} was {generator.choice(['wonderful', 'poor'])}"
        database.run(INSERT, [generator.choice("abcde"), body if number else None])
    database.run(
        "update reviews set body = %s, product = 'moved', updated_at = now() where id = %s",
        [f"wonderful after {load} days", generator.randint(1, NEW_REVIEWS * (load + 1))],
    )


def run_load(cluster, api, victim, step, delay_s):
    def observe():
        if step == "calls":
            return set(api.calls)
        return {job.name for job in cluster.jobs(prefix=step).jobs}

    earlier = observe()
    with ThreadPoolExecutor(1) as pool:
        run = pool.submit(cluster.schedules.trigger, "reviews", wait=True)
        wait_until(lambda: run.done() or observe() - earlier, step, LOAD_S_MAX)
        time.sleep(delay_s)
        victim.kill()
        victim.start()
        victim.wait_ready(3)
        return run.result()


@pytest.mark.slow
@pytest.mark.timeout(LOADS * LOAD_S_MAX)
@pytest.mark.skipif(not IS_INSTALLED, reason=MISSING)
def test_the_table_the_report_and_the_bill_are_right_after_each_load(tmp_path, monkeypatch):
    monkeypatch.setenv("no_proxy", "127.0.0.1")
    generator = random.Random(1)
    with (
        postgres() as database,
        provider() as api,
        forked_daemons(tmp_path, 3, ("--slots", "2")) as nodes,
        closing((cluster := client(nodes[0])).session),
        closing(database.connect()) as slow_writer,
    ):
        database.run(
            "create table reviews (id bigserial primary key, product text, body text,"
            "updated_at timestamptz not null default now())"
        )
        cluster.secrets.set("SHOP", database.url)
        cluster.secrets.set("OPENAI_API_KEY", "key-of-the-test")
        cluster.schedules.add("reviews", EXAMPLE, [api.url, "model"], cron="@daily", paused=True)
        labelled = set()
        for load in range(LOADS):
            change_reviews(database, load, generator)
            # This row is dated before the load, but committed after it.
            slow_writer.execute(INSERT, ["late", f"late and wonderful {load}"])
            calls_before = len(api.calls)
            step = STEPS[load % len(STEPS)]
            run_load(cluster, api, nodes[load % 3], step, generator.random() / 2)

            reviews = database.run("select * from reviews order by id")
            assert reviews == sorted(peerdisco.read("tag://reviews", peer=cluster).collect().rows())
            assert database.run(EXPECTED_REPORT) == database.run("table review_report order by 1")
            assert [(load + 1,)] == database.run("select count(*) from peerdisco_writes")
            billed = [text.rpartition("Review: ")[2] for _, text in api.calls[calls_before:]]
            new = {body for _, _, body, _ in reviews if body} - labelled
            assert new == set(billed)
            assert len(billed) <= 2 * len(new)  # One kill can repeat each unsaved call once.
            labelled |= new
            print(f"load {load + 1}: {len(labelled)} texts, {len(api.calls)} calls", flush=True)
            slow_writer.commit()
