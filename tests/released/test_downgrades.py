"""A cluster that has used the new features returns to an earlier release without doubling rows.

Extend this test whenever a release stores something new.
"""

import io
from contextlib import closing, suppress
from datetime import UTC, datetime

import pytest

from peerdisco import DDFS
from peerdisco.client.errors import PeerdiscoError
from tests.peerdisco.end_to_end.conftest import client
from tests.released.nodes import RELEASES, ROOT, Node

LOAD = """
import os, sys, peerdisco
name, outage = sys.argv[1:]
start, end = peerdisco.run_interval()
ddfs = peerdisco.DDFS()
if start.year <= 2025 < end.year:
    ddfs.put(name, [["raw://order"], *(ddfs.urls(name) if ddfs.exists(name) else [])])
sys.exit(os.path.exists(outage))
"""
NAMES = ("backfilled", "held", "accepted")


def year(number):
    return datetime(number, 1, 1, tzinfo=UTC)


@pytest.mark.ci("0.6.0")
@pytest.mark.slow
@pytest.mark.parametrize("release", ["0.6.0", "0.7.0", list(RELEASES)[-1]])
def test_no_interval_is_loaded_twice_after_a_downgrade(source_of, tmp_path, release):
    (program := tmp_path / "load.py").write_text(LOAD)
    outage = tmp_path / "outage"
    node = Node(tmp_path, "node", ("--slots", "2"))

    def switch_to(source):
        node.run(source)
        node.wait_ready()

    try:
        switch_to(ROOT)
        cluster = client(node)
        with closing(cluster.session):
            schedules = cluster.schedules
            for name in NAMES:
                schedules.add(name, program, [name, outage], cron="0 0 29 2 *", since=year(2025))
                with suppress(PeerdiscoError):
                    schedules.trigger(name, wait=True)
                if name == "backfilled":
                    options = {"confirmed": True, "allow_shrink": True, "wait": True}
                    schedules.backfill(name, year(2020), year(2021), **options)
                    outage.touch()
            schedules.resolve("accepted", "accept")
            cluster.webhook.set(f"http://{node.http}/hook", format="discord")
            held = schedules.show("held")
            assert (held.state, held.paused) == ("held", "")
            outage.unlink()
            files = DDFS(cluster)
            for tag in ("deleted", "twin"):
                files.push(tag, [(io.BytesIO(b"a waived blob"), "file")])
            files.delete("deleted", now=True)

            switch_to(source_of(release))
            assert [file.read() for file in files.pull("twin")] == [b"a waived blob"]
            if release in ("0.6.0", "0.7.0"):
                assert "a newer release had held it" in schedules.show("held").paused
            else:
                assert schedules.show("held").state == "held"
            for name in ("backfilled", "accepted"):
                schedules.trigger(name, wait=True)
            assert [len(cluster.tag(name).urls) for name in NAMES] == [1, 1, 1]

            switch_to(ROOT)
            assert schedules.show("held") == held
            assert cluster.webhook.show().secret
        assert "Traceback" not in node.log.read_text()
    finally:
        node.stop()
