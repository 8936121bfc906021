"""What people do with the buttons of the pages, in a real browser."""

import time

import pytest

from peerdisco import jobpack
from peerdisco.client.names import unique_job_name
from peerdisco.messages import Grouping, JobSpec, Stage
from tests.browser import Browser

pytestmark = [pytest.mark.slow, pytest.mark.needs_extra("chromium")]


def hang(line, params):
    del line, params
    time.sleep(600)
    return []


@pytest.fixture
def browser(tmp_path):
    browser = Browser(tmp_path / "profile")
    yield browser
    browser.close()


def press(browser, label, within="body"):
    """Press a button once there is one with this label."""
    find = (
        f"[...document.querySelectorAll('{within} button')].find(b => b.textContent == '{label}')"
    )
    is_loaded = "document.readyState == 'complete'"  # before that, nothing listens to the button
    while not browser.script(f"{is_loaded} && ({find}?.checkVisibility() ?? false)"):
        time.sleep(0.05)
    browser.script(f"{find}.click()")


def wait_for(browser, words):
    while words not in browser.text:
        time.sleep(0.05)


def test_people_stop_a_job_run_it_again_and_delete_it(whole_node, browser):
    name = unique_job_name("mine")
    stages = (Stage("map", Grouping.SPLIT),)
    spec = JobSpec(name, "ann@here", stages, (("raw://a",),), 1, jobpack.PYTHON)
    whole_node.do(whole_node.node.coordination.jobs.submit, jobpack.build(spec, {"map": hang}))
    page = f"http://{whole_node.address}/jobs/{name}"
    browser.open(page)
    press(browser, "Kill")
    press(browser, "Cancel", "dialog")
    press(browser, "Kill")
    press(browser, "Kill", "dialog")
    wait_for(browser, "✕ dead")
    press(browser, "Run again")
    wait_for(browser, "▶ active")
    assert browser.address.startswith(f"http://{whole_node.address}/jobs/mine%40")
    browser.open(page)
    press(browser, "Purge")
    press(browser, "Purge", "dialog")
    while browser.address != f"http://{whole_node.address}/jobs":
        time.sleep(0.05)
    browser.open(page)
    wait_for(browser, f"unknown job '{name}'")


def test_the_page_says_why_nothing_happened(whole_node, browser):
    browser.open(f"http://{whole_node.address}/jobs")
    wait_for(browser, "Name begins with")
    browser.script(
        "document.querySelector('main').innerHTML = "
        "'<button data-path=\"/api/v1/jobs/none/rerun\" data-method=POST>Again</button>'"
    )
    press(browser, "Again")
    wait_for(browser, "unknown job 'none'")


def test_people_pause_a_node_and_resume_it(whole_node, browser):
    browser.open(f"http://{whole_node.address}/")
    press(browser, "Pause")
    wait_for(browser, "by an operator")
    press(browser, "Resume")
    while "by an operator" in browser.text:
        time.sleep(0.05)
