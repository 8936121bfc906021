"""People change the machines of a cluster, in a real browser."""

import asyncio
import time

import pytest

from peerdisco import connect
from tests.whole_node import WholeNode, two_nodes

pytestmark = [pytest.mark.slow, pytest.mark.needs_extra("chromium")]


def press(browser, node, label):
    """Click a button of a node, and return what its dialog says."""
    own = f'[data-preview^="/nodes/{node.node.identity.node_id}/"]'
    browser.click(label, f".actions:has({own})")
    browser.until("document.querySelector('dialog').open")
    return browser.script("document.querySelector('dialog').innerText")


def member(cluster, name):
    return next(one for one in cluster.members() if one.name == name)


def until(condition):
    deadline = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.05)


def page_of(node, seen_from):
    return f"http://{seen_from.address}/nodes/{node.node.identity.node_id}"


def test_people_pause_a_node_and_set_its_slots(whole_node, browser):
    cluster = connect(whole_node.address)
    browser.visit(page_of(whole_node, whole_node))
    assert "jobs will wait" in press(browser, whole_node, "Pause")
    browser.fill("dialog [name=reason]", "new fan")
    browser.click("Pause", "dialog")
    assert "new fan" in press(browser, whole_node, "Resume")
    browser.click("Resume", "dialog")
    until(lambda: not member(cluster, "node-a").paused)

    assert "0 of its 2 slots are busy" in press(browser, whole_node, "Set slots")
    browser.fill("dialog [name=slots]", "0")
    browser.click("Cancel", "dialog")
    press(browser, whole_node, "Set slots")
    browser.fill("dialog [name=slots]", "5000")
    browser.click("Set slots", "dialog")
    browser.wait_for("a node has 1 to 1024")
    browser.click("Dismiss")
    assert "1 to 1024" not in browser.text
    press(browser, whole_node, "Set slots")
    browser.fill("dialog [name=slots]", "3")
    browser.call("Input.dispatchKeyEvent", type="keyDown", key="Enter", text="\r")
    until(lambda: member(cluster, "node-a").slots == 3)


@pytest.mark.ci
def test_the_focus_returns_to_the_button_after_its_dialog(whole_node, browser, monkeypatch):
    async def slowly():
        await asyncio.sleep(0.2)  # the browser draws the disabled button

    browser.visit(page_of(whole_node, whole_node))
    monkeypatch.setattr(whole_node.node.api.cluster, "refresh", slowly)
    browser.script("document.querySelector('[data-path$=slots]').focus()")
    press(browser, whole_node, "Set slots")
    browser.click("Cancel", "dialog")
    browser.until("document.activeElement.matches('[data-path$=slots]')")


def test_people_drain_a_node_undo_that_and_remove_it(browser):
    with two_nodes() as (first, second):
        cluster = connect(first.address)
        browser.visit(page_of(second, first))
        assert "falls from 2 to 1" in press(browser, second, "Drain")
        assert browser.violations() == []
        browser.click("Drain", "dialog")
        assert "rises from 1 to 2" in press(browser, second, "Undo drain")
        browser.click("Undo drain", "dialog")
        press(browser, second, "Drain")
        browser.click("Drain", "dialog")
        until(lambda: member(cluster, "node-b").drain == "drained")
        browser.wait_for("This node holds no data, and can be stopped")
        assert "until you stop it" in press(browser, second, "Remove")
        browser.click("Remove", "dialog")
        browser.wait_for("Store data again")
        assert ["up", "gone"] == [one.state for one in cluster.layout().nodes]


def test_a_dead_node_is_removed_only_if_it_is_lost_for_good(browser):
    with two_nodes() as (first, _):
        cluster = connect(first.address)
        third = WholeNode("node-c", first)
        until(lambda: len(cluster.layout().voters) == 3 and not cluster.layout().moving)
        third.close()
        until(lambda: member(cluster, "node-c").state not in ("alive", "suspect"))
        browser.visit(page_of(third, first))
        assert "node-c does not respond" in press(browser, third, "Remove")
        browser.click("Remove", "dialog")
        assert browser.script("document.querySelector('dialog').open")
        browser.script("document.querySelector('[name=force]').click()")
        browser.click("Remove", "dialog")
        browser.until("location.pathname == '/'")
        browser.wait_for("Nodes alive\n2\n")
        browser.visit(f"http://{first.address}/jobs")
        assert "is dead" not in browser.text
        assert len(cluster.layout().nodes) == 2


def test_a_node_is_given_up_after_its_dialog_has_said_what_may_be_lost(browser):
    with two_nodes() as (first, second):
        cluster = connect(first.address)
        browser.visit(page_of(second, first))
        assert "Give up" not in browser.text
        second.close()
        said = press(browser, second, "Give up")
        assert "100 % of all tags may lack their last changes" in said
        assert "node-a sees no majority" in said
        assert "cannot be undone" in said
        assert browser.violations() == []
        browser.click("Give up", "dialog")
        assert browser.script("document.querySelector('dialog').open")
        browser.script("document.querySelector('dialog [type=checkbox]').click()")
        browser.click("Give up", "dialog")
        until(lambda: [one.name for one in cluster.layout().nodes] == ["node-a"])
        browser.until("location.pathname == '/'")
