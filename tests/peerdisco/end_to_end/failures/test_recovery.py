"""A job whose group lost its majority for good is recovered by an operator and finishes."""

import time

import pytest

from peerdisco import Job, result_iterator
from tests.peerdisco.end_to_end.conftest import forked_daemons

TASKS = 6


def held(line, gate):
    while line != "0" and not gate.exists():
        time.sleep(0.1)
    yield line, 1


def total(records, params):
    yield "total", sum(one for _, one in records)


@pytest.mark.slow
def test_a_job_continues_after_the_recovery_of_its_group(tmp_path, peerdisco, connect_to, until):
    """Two of three voters are lost; the layout's group recovers by itself when they return."""
    gate = tmp_path / "go"
    with forked_daemons(tmp_path, 3, ("--slots", "2")) as nodes:
        kept, *lost = nodes
        job = Job("kept", connect_to(kept)).run(
            input=[f"raw://{number}" for number in range(TASKS)],
            map=held,
            reduce=total,
            params=gate,
        )
        until(lambda: job.status().stages[0].done >= 1, "the first map is done")
        group = f"job/{job.name}"
        recover = ("raft", "recover", group, "--keep", kept.name)
        assert "needs no recovery" in peerdisco(*recover, peer=kept.http, code=1).stderr

        for node in lost:
            node.kill()

        def state():
            groups = peerdisco.json("raft", "list", peer=kept.http)
            return next(one["state"] for one in groups if one["name"] == group)

        until(lambda: state() == "no majority", "the group says so", timeout_s=60.0)
        shown = peerdisco("raft", "show", group, peer=kept.http).stdout
        assert "2 of 3 voters are not responding" in shown
        assert f"peerdisco raft recover {group} --keep NODE" in shown

        asked = peerdisco(*recover, peer=kept.http, code=1, stdin="n\n").stderr
        assert "loses any later entries that only" in asked
        assert all(node.name in asked for node in lost)
        assert "is now the only member" in peerdisco(*recover, peer=kept.http, stdin="y\n").stdout
        shown = peerdisco.json("raft", "show", group, peer=kept.http)
        assert (kept.name, 1, [kept.name]) == (shown["leader"], shown["era"], shown["voters"])
        assert "loses any later entries that only" in shown["recovery"]

        gate.touch()
        for node in lost:
            node.start()
        for node in nodes:
            node.wait_ready(members=3)
        assert [("total", TASKS)] == list(result_iterator(job.wait(timeout=60)))
