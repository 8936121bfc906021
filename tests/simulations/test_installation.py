"""A run does not depend on where its code is installed."""

import json
import sys
from pathlib import Path

import msgspec
import pytest

from peerdisco_sim.campaign.execute import execute
from peerdisco_sim.campaign.runner import digest_elsewhere
from peerdisco_sim.run.schedule import Schedule, WorkloadSpec
from peerdisco_sim.workloads import scattering
from peerdisco_sim.world import processes
from peerdisco_sim.world.installation import portable

pytestmark = pytest.mark.quick

WITH_TRACEBACKS = Schedule(
    seed=7,
    nodes=3,
    duration_s=3.0,
    workloads=(WorkloadSpec("pipeline"), WorkloadSpec("map")),
    heal=False,
)


def test_files_are_named_by_their_places_in_the_installation():
    files = [module.__file__ for module in (scattering, json, msgspec)]
    assert portable(f"{files} /home/me/job.py") == (
        "['peerdisco_sim/workloads/scattering.py', 'json/__init__.py', 'msgspec/__init__.py']"
        " /home/me/job.py"
    )


@pytest.mark.slow
def test_a_run_has_the_same_digest_under_other_paths(tmp_path, monkeypatch):
    before = digest_elsewhere(WITH_TRACEBACKS)  # this process has the modules of other tests
    assert bytes.fromhex(before)
    links = {tmp_path / f"link-{number}": folder for number, folder in enumerate(sys.path)}
    for link, folder in links.items():
        link.symlink_to(Path(folder).absolute())
    monkeypatch.setattr(sys, "path", [*map(str, links)])
    monkeypatch.chdir(tmp_path)
    assert digest_elsewhere(WITH_TRACEBACKS) == before


def test_a_path_that_is_sent_is_a_violation(monkeypatch):
    monkeypatch.setattr(processes, "portable_response", lambda frame: frame)
    assert {failure.name for failure in execute(WITH_TRACEBACKS).failures} == {"N8 path sent"}
