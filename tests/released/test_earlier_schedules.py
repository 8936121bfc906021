"""A schedule that 0.6.0 has stored keeps running, and a client of 0.6.0 can still use it."""

import os
import subprocess
import sys
from contextlib import closing
from datetime import UTC, datetime

import pytest

from peerdisco.client.errors import Refused
from tests.peerdisco.end_to_end.conftest import client
from tests.released.nodes import ROOT, Node, environment

pytestmark = pytest.mark.ci

LOAD = """
import os, sys, peerdisco
start, end = peerdisco.run_interval()
peerdisco.DDFS().tag("starts", [[f"raw://{start and start.timestamp()}"]])
sys.exit(os.path.exists(sys.argv[1]))
"""
OLD_CLIENT = """
import os, sys, peerdisco
schedules = peerdisco.connect(sys.argv[1]).schedules
if not schedules.list():
    schedules.add("load", "load.py", [os.path.abspath("outage")], cron="0 0 29 2 *", timeout=600)
try:
    schedules.trigger("load", wait=True)
except peerdisco.PeerdiscoError:
    pass
view = schedules.show("load")
print(view.state, *(run.state for run in view.runs))
"""


@pytest.mark.slow
def test_a_stored_schedule_continues_and_is_held_after_an_upgrade(source_of, tmp_path):
    released = source_of("0.6.0")
    (tmp_path / "load.py").write_text(LOAD)
    node = Node(tmp_path, "node", ("--slots", "2"))

    def trigger_with_old_client():
        command = [sys.executable, "-c", OLD_CLIENT, node.http]
        variables = {**os.environ, **environment(released)}
        return subprocess.check_output(command, env=variables, cwd=tmp_path, text=True).split()

    try:
        node.run(released)
        node.wait_ready()
        assert trigger_with_old_client() == ["waiting", "done"]
        node.run(ROOT)
        node.wait_ready()
        cluster = client(node)
        with closing(cluster.session):
            upgraded = cluster.schedules.show("load")
            assert "timeout" in upgraded.options
            past = [datetime(year, 1, 1, tzinfo=UTC) for year in (2020, 2021)]
            with pytest.raises(Refused, match="--yes"):  # 0.6.0 has not recorded any appends.
                cluster.schedules.backfill("load", *past)
            (tmp_path / "outage").touch()
            for _ in range(2):
                assert trigger_with_old_client() == ["held", "failed", "done"]
            starts = [urls[0] for urls in cluster.tag("starts").urls]
            assert starts == [f"raw://{round(upgraded.since, 6)}", "raw://None"]
    finally:
        node.stop()
