"""From a job's stages to the task that matters, in a browser."""

import time

import pytest

from peerdisco import Job, JobError, connect

pytestmark = [pytest.mark.slow, pytest.mark.needs_extra("chromium")]


@pytest.fixture
def cluster(whole_node):
    return connect(whole_node.address)


def count(line, params):
    del params
    if line == "bad":
        raise ValueError("no such word")
    time.sleep(600 if line == "slow" else 0)
    return [(line, 1)]


def total(records, params):
    del params
    return [("all", sum(value for _, value in records))]


def run(cluster, *words, **options):
    inputs = [f"raw://{word}" for word in words]
    return Job("words", cluster).run(input=inputs, map=count, reduce=total, **options)


def test_people_find_the_task_that_holds_a_job_up(whole_node, cluster, browser):
    job = run(cluster, "a", "b", "c", "d", "slow", backups=False)
    try:
        browser.visit(f"http://{whole_node.address}/jobs/{job.name}")
        browser.wait_for("4 of 5 tasks done, 1 running")
        browser.wait_for("map 4 has been running for")
        assert "4 records" in browser.script("document.querySelector('.picture').innerText")
        browser.click("map 4")
        browser.wait_for("Task 4 of map")
        assert "raw://slow" in browser.text
        assert browser.violations() == []
    finally:
        job.kill()


def test_a_failure_is_red_and_leads_to_the_attempts_of_its_task(whole_node, cluster, browser):
    job = run(cluster, "a", "bad", max_cores=1, retries=0)
    with pytest.raises(JobError):
        job.wait()
    browser.visit(f"http://{whole_node.address}/jobs/{job.name}")
    browser.wait_for("1 of 2 tasks done, 1 failed")
    assert browser.script("document.querySelector('.picture .bar .failed').getBBox().width") == 500
    assert "pending" not in browser.text.lower()
    browser.click("1", "#stages")
    browser.wait_for("ValueError: no such word")
    assert browser.violations() == []
    browser.click("1", "#tasks")
    browser.wait_for("Task 1 of map")
    assert "ValueError: no such word" in browser.text


def test_reused_tasks_name_the_job_that_made_them(whole_node, cluster, browser):
    first = run(cluster, "x", "y", cache=True)
    first.wait()
    second = run(cluster, "x", "y", "z", cache=True)
    second.wait()
    browser.visit(f"http://{whole_node.address}/jobs/{second.name}")
    browser.wait_for("3 of 3 tasks done (2 reused)")
    drawn = "document.querySelector('time-line').shadowRoot"
    browser.until(f"{drawn}?.querySelector('.bar .hued')")
    colours = f"[...{drawn}.querySelectorAll('.bar .hued')].map(one => getComputedStyle(one).fill)"
    assert 2 == len(set(browser.script(colours)))
    assert "coordinator" not in browser.script(f"{drawn}.getElementById('legend').textContent")
    assert browser.violations() == []
    browser.click("map", ".picture")
    browser.wait_for("Of 1 task")
    assert 2 == browser.text.count(f"made by {first.name}")
