"""Looking at a cluster of real daemons, and going on when the serving one dies."""

import time
from contextlib import closing

import pytest

from peerdisco import Job
from peerdisco.demo.nodes import daemons
from peerdisco.node.status import history
from tests.peerdisco.end_to_end.conftest import NORMAL_PRIORITY, client
from tests.whole_node import WholeNode

pytestmark = [pytest.mark.slow, pytest.mark.needs_extra("chromium")]


@pytest.fixture(scope="module")
def three(tmp_path_factory):
    """The last test kills two of them."""
    with daemons(tmp_path_factory.mktemp("three"), 3, ("--slots", "1", *NORMAL_PRIORITY)) as nodes:
        yield nodes


def test_people_see_what_a_node_does_from_another_node(three, browser):
    def hang(line, params):
        del line, params
        time.sleep(600)
        return []

    cluster = client(three[0])
    job = Job("slow", cluster).run(input=[f"raw://{n}" for n in range(3)], map=hang)
    try:
        browser.visit(f"http://{three[0].http}/")
        browser.wait_for("This is the view of node-1; node-2, node-3 see the same.")
        browser.click("node-2", "#members")
        browser.until("document.querySelector('#tasks')?.innerText.includes('slow')")
        browser.until("document.querySelector('#log').innerText.includes('name=node-1')")
        assert "node-2 joined" in browser.text
        assert "since 20" in browser.text
        assert browser.violations() == []
    finally:
        job.kill()
        cluster.session.close()


def test_charts_appear_without_a_reload(browser, monkeypatch):
    monkeypatch.setattr(history, "STEP_S", 0.5)
    with closing(WholeNode()) as node:
        browser.visit(f"http://{node.address}/")
        browser.wait_for("2 in total")
        assert browser.violations() == []
        browser.click("All events")
        browser.wait_for("has received since")
        assert browser.violations() == []


def test_the_page_offers_another_node_when_its_node_dies(three, browser):
    browser.visit(f"http://{three[0].http}/?nodes=tiles")
    three[0].kill()
    three[1].kill()
    browser.wait_for("node-1 is not responding")
    browser.wait_for("node-3 responds")
    browser.until("!document.querySelector('#elsewhere').innerText.includes('node-2')")
    assert browser.violations() == []
    browser.click("node-3", "#elsewhere")
    browser.wait_for("as seen by node-3")
    assert browser.address == f"http://{three[2].http}/?nodes=tiles"
    browser.wait_for("node-1 is dead")
    browser.click("node-1", "#feed")
    browser.wait_for("The current activity of node-1 is unknown")
    browser.wait_for("node-3 sees no majority: only 1 of 3 nodes")
    browser.wait_for("no node can be drained, removed or given up")
    assert browser.script("!document.querySelector('[data-path$=layout]')")
    refusal = browser.script(
        "fetch('/api/v1/layout', {method: 'POST', headers: {'Content-Type': 'application/json'},"
        """ body: '{"action": "give-up", "node": "node-1"}'}).then(response => response.text())"""
    )
    assert "node-2: " in refusal
    assert "peerdisco recover" in refusal
    for path in ("jobs", "data", "storage", "nodes/add", "settings"):
        browser.visit(f"http://{three[2].http}/{path}")
        assert "consider these nodes down" in browser.text
        assert "Internal error" not in browser.text
    assert "The tokens cannot be listed now" in browser.text
