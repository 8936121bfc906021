"""Real daemons whose movers carry the replicas, inputs, shuffle and cache of a job."""

import io
import random
import sys

import psutil
import pytest

from peerdisco import DDFS, Job
from peerdisco.host.movers.pool import MODULE
from tests.peerdisco.end_to_end.conftest import forked_daemons


def halves(line, params):
    yield line[:8], line[8:]


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="counts the bytes that processes write")
def test_movers_carry_a_job_and_end_with_their_daemon(tmp_path):
    draws = random.Random(1)
    lines = [draws.randbytes(5000).hex() + "\n" for _ in range(2400)]
    files = [
        (io.BytesIO("".join(some).encode()), f"{len(some)}")
        for some in (lines[:1800], lines[1800:])
    ]
    with forked_daemons(tmp_path, 2, ("--slots", "1")) as nodes:
        DDFS(nodes[0].http).push("lines", files)
        for reduce in (lambda pairs, _: pairs, lambda pairs, _: sorted(pairs)):
            job = Job("moved", peer=nodes[0].http)
            job.run(input=["tag://lines"], map=halves, reduce=reduce, partitions=2, cache=True)
            assert sorted(lines) == sorted(key + rest for key, rest in job.result())
        children = [one for node in nodes for one in psutil.Process(node.pid).children()]
        movers = [one for one in children if MODULE in one.cmdline()]
        assert sum(one.io_counters().write_chars for one in movers) > 4 * sum(map(len, lines))
        assert not any("move_failed" in node.log.read_text() for node in nodes)
        nodes[0].kill()
    _, left = psutil.wait_procs(movers, timeout=5)
    assert all(one.status() == psutil.STATUS_ZOMBIE for one in left)
