"""What people come to the pages of jobs for, in a real browser and with real daemons."""

import csv
import time
from pathlib import Path

import pytest

from peerdisco import Job
from peerdisco.demo.nodes import daemons
from tests.peerdisco.end_to_end.conftest import NORMAL_PRIORITY, client, wait_until

pytestmark = [pytest.mark.slow, pytest.mark.needs_extra("chromium")]


@pytest.fixture(scope="module")
def three(tmp_path_factory):
    """The last test kills one of them."""
    with daemons(tmp_path_factory.mktemp("three"), 3, ("--slots", "2", *NORMAL_PRIORITY)) as nodes:
        yield nodes


@pytest.fixture
def cluster(three):
    connected = client(three[0])
    yield connected
    connected.session.close()


def parse_price(line, params):
    del params
    yield "price", float(line)


@pytest.mark.ci
def test_people_find_why_a_job_failed(three, cluster, browser):
    browser.visit(f"http://{three[1].http}/jobs")
    browser.wait_for("No jobs yet")
    Job("fine", cluster).run(input=["raw://1"], map=parse_price)
    Job("prices", cluster).run(input=["raw://1.5", "raw://twelve"], map=parse_price)
    browser.wait_for("✓ done")
    browser.wait_for("could not convert string to float: 'twelve'")
    assert browser.violations() == []
    browser.click("Failed")
    browser.until("location.search && document.querySelectorAll('a.job').length == 1")
    browser.script("document.querySelector('a.job').click()")
    browser.wait_for('yield "price", float(line)')
    assert browser.violations() == []
    browser.click("Errors 1")
    browser.wait_for("1 failed attempt")
    assert browser.violations() == []
    browser.click("Events")
    browser.fill("#text", "TWELVE")
    browser.click("Search")
    browser.wait_for("2 events")
    assert browser.violations() == []
    browser.click("Inputs and options")
    browser.wait_for("raw://twelve")
    assert browser.violations() == []


def test_people_download_a_result(three, cluster, browser, tmp_path):
    def count(line, params):
        del params
        return [(f"Zoë, the {n}.", n * int(line)) for n in range(150)]

    job = Job("count", cluster).run(input=["raw://1", "raw://2"], map=count)
    browser.visit(f"http://{three[1].http}/job.html?name={job.name}")
    browser.wait_for("Zoë, the 3.")
    assert browser.violations() == []
    browser.click("Results")
    browser.wait_for("Read the results in a terminal")
    assert browser.violations() == []
    browser.call("Browser.setDownloadBehavior", behavior="allow", downloadPath=str(tmp_path))
    browser.click("CSV")
    wait_until(lambda: list(tmp_path.glob("count*.csv")), "the download has ended")
    with next(tmp_path.glob("*.csv")).open(encoding="utf-8-sig", newline="") as file:
        _, *rows = csv.reader(file)
    assert sorted(count("1", None) + count("2", None)) == sorted((k, int(v)) for k, v in rows)


def test_people_watch_a_job_survive_the_death_of_its_coordinator(three, browser, tmp_path):
    gate = str(tmp_path / "gate")

    def wait(line, params):
        del params
        while not Path(gate).exists():
            time.sleep(0.05)
        yield f"survivor {line}", 1

    cluster = client(three[2])
    # Speculative attempts could finish the job before the killed node's attempts count as lost.
    job = Job("tough", cluster).run(
        input=[f"raw://{n}" for n in range(12)], map=wait, backups=False
    )
    cluster.session.close()
    browser.visit(f"http://{three[0].http}/jobs/{job.name}")
    browser.wait_for("6 running")
    browser.wait_for("Coordinator\nnode-3")
    assert browser.violations() == []
    three[2].kill()
    browser.until("/Coordinator\\nnode-[12]/.test(document.body.innerText)")
    Path(gate).touch()
    browser.wait_for("The first 5 rows of 12")
    browser.wait_for("✓ done")
    browser.click("Errors")
    browser.wait_for("lost attempt")
    assert "node-3" in browser.script("document.getElementById('errors').innerText")
