"""What people do with the buttons of the pages, in a real browser."""

import time

import pytest

from peerdisco import jobpack
from peerdisco.client.names import unique_job_name
from peerdisco.messages import JobSpec
from peerdisco.spec.messages.stage_messages import Grouping, StageSpec

pytestmark = [pytest.mark.slow, pytest.mark.needs_extra("chromium")]


def hang(line, params):
    del line, params
    time.sleep(600)
    return []


def test_people_stop_a_job_run_it_again_and_delete_it(whole_node, browser):
    name = unique_job_name("mine")
    stages = (StageSpec("map", Grouping.SPLIT),)
    spec = JobSpec(name, "ann@here", stages, (("raw://a",),), 1, jobpack.PYTHON)
    whole_node.do(whole_node.node.coordination.jobs.submit, jobpack.build(spec, {"map": hang}))
    page = f"http://{whole_node.address}/jobs/{name}"
    browser.open(page)
    browser.click("Kill")
    browser.click("Cancel", "dialog")
    browser.click("Kill")
    browser.click("Kill", "dialog")
    browser.wait_for("■ killed")
    browser.click("Run again")
    browser.wait_for("▶ running")
    assert browser.address.startswith(f"http://{whole_node.address}/jobs/mine%40")
    browser.open(page)
    browser.click("Purge")
    browser.click("Purge", "dialog")
    while browser.address != f"http://{whole_node.address}/jobs":
        time.sleep(0.05)
    browser.open(page)
    browser.wait_for(f"unknown job '{name}'")


def test_a_failed_action_shows_its_error_on_the_page(whole_node, browser):
    browser.open(f"http://{whole_node.address}/jobs")
    browser.wait_for("Filter")
    browser.script(
        "document.querySelector('main').innerHTML = "
        "'<button data-path=\"/api/v1/jobs/none/rerun\" data-method=POST>Again</button>'"
    )
    browser.click("Again")
    browser.wait_for("unknown job 'none'")


def test_a_script_that_another_imports_is_loaded_once(whole_node, browser):
    """Or one click would act twice."""
    browser.visit(f"http://{whole_node.address}/nodes/add")
    loaded = browser.script("performance.getEntriesByType('resource').map(one => one.name)")
    scripts = [address for address in loaded if ".js" in address]
    assert sum("/actions.js" in address for address in scripts) == 1
    assert all("?" in address for address in scripts)  # so the browser keeps them
