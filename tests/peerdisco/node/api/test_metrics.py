"""`/metrics`, the verdict as a status code, and settings; `test_monitoring.py` has Prometheus."""

import re
import time
from pathlib import Path
from types import SimpleNamespace

import msgspec
import pytest
from prometheus_client.parser import text_string_to_metric_families

import peerdisco
from peerdisco import Job
from peerdisco.node.api.cluster import metrics
from peerdisco.node.api.cluster.cluster import ClusterApi
from tests.peerdisco.end_to_end.conftest import wait_until

pytestmark = pytest.mark.ci

MANUAL = Path(__file__).parents[4] / "docs" / "reference" / "metrics.md"
RULES = Path(__file__).parents[4] / "deploy" / "prometheus" / "alerts.yml"


async def scrape(web):
    response = await web.get("/metrics")
    assert response.content_type == "text/plain"
    return {
        (sample.name, *sample.labels.values()): sample.value
        for family in text_string_to_metric_families(await response.text())
        for sample in family.samples
    }


async def test_a_scrape_shows_what_was_stored(web):
    before = await scrape(web)
    assert (await web.post("/api/v1/blobs", data=b"x" * 1234)).ok
    after = await scrape(web)
    assert after["peerdisco_stored_bytes_total",] == before["peerdisco_stored_bytes_total",] + 1234
    assert after["peerdisco_members", "alive"] == after["peerdisco_verdict", "warning"] == 1
    assert (after["peerdisco_lasting_members",], after["peerdisco_slots",]) == (1, 2)
    assert after["peerdisco_cpu_seconds_total", "node"] > 0


@pytest.mark.quick
async def test_the_manual_lists_exactly_the_metrics_that_exist(web):
    listed = re.findall(r"`(peerdisco_\w+)", MANUAL.read_text())
    only_after_failures = {"peerdisco_schedule_problem"}
    assert {name for name, *_ in await scrape(web)} | only_after_failures == set(listed)


@pytest.mark.quick
def test_each_schedule_problem_that_an_alert_selects_is_reported():
    healthy = {"state": "active", "error": "", "paused": "", "held": ""}
    problems = {
        "healthy": {},
        "failed": {"error": "KeyError"},
        "paused": {"error": "KeyError", "paused": "by a user"},
        "overdue": {"state": "overdue"},
        "held": {"held": "the run has appended"},
    }
    views = [SimpleNamespace(name=name, **healthy | fields) for name, fields in problems.items()]
    facts = SimpleNamespace(failed_schedules=1, overdue_schedules=1, held_schedules=1)
    *_, family = metrics._collect_schedules(facts, views)

    reported = [(sample.labels["schedule"], sample.labels["state"]) for sample in family.samples]
    selected = re.findall(rf'{family.name}{{state="(\w+)"}}', RULES.read_text())
    assert reported == [("failed", "failed"), ("overdue", "overdue"), ("held", "held")]
    assert sorted(selected) == ["failed", "held", "overdue"]


@pytest.mark.quick
async def test_health_is_503_only_while_something_is_unavailable(web, monkeypatch):
    response = await web.get("/api/v1/health")
    assert (response.status, (await response.json())["level"]) == (200, "warning")
    status = ClusterApi.status
    monkeypatch.setattr(
        ClusterApi, "status", lambda api: msgspec.structs.replace(status(api), stuck=("layout",))
    )
    response = await web.get("/api/v1/health")
    assert response.status == 503
    assert "no majority" in (await response.json())["headline"]
    assert (await scrape(web))["peerdisco_verdict", "danger"] == 1


@pytest.mark.quick
async def test_settings_have_the_values_and_defaults_of_this_node(web):
    listed = await (await web.get("/api/v1/settings")).json()
    settings = {one["name"]: one for one in listed["settings"]}
    joining = settings["set.layout.join_after_s"]
    assert (joining["value"], joining["default"]) == (0, 2)
    assert all(one["meaning"] for one in settings.values())


def test_waiting_tasks_are_counted_for_jobs_and_for_the_calls_of_maps(whole_node, tmp_path):
    gate = tmp_path / "gate"

    def wait_for_gate(*_):
        while not gate.exists():
            time.sleep(0.02)
        return []

    def count_waiting():
        return whole_node.do(whole_node.node.usage.snapshot).tasks_waiting

    # The node has two slots.
    inputs = [f"raw://{number}" for number in range(7)]
    job = Job("waits", whole_node.address).run(input=inputs, map=wait_for_gate)
    try:
        wait_until(lambda: count_waiting() == 5, "five tasks wait")
        results = peerdisco.map(wait_for_gate, range(30), peer=whole_node.address)
        wait_until(lambda: count_waiting() == 35, "thirty calls wait too")
    finally:
        gate.touch()
    job.wait()
    assert len(list(results)) == 30
    assert count_waiting() == 0
