"""Jobs of workers in other languages survive the loss of a node like all others."""

from pathlib import Path

import pytest

from peerdisco import Job, result_iterator
from peerdisco.client.results import records_or_lines
from tests.peerdisco.end_to_end.conftest import forked_daemons

EXAMPLE = Path(__file__).parents[4] / "examples/workers/wordcount.sh"
TEXTS = 9


@pytest.mark.slow
def test_a_job_with_foreign_workers_survives_a_node_death(tmp_path, connect_to, until):
    slow = tmp_path / "slow.sh"
    slow.write_text(EXAMPLE.read_text().replace("case $stage in", "sleep 0.5\ncase $stage in", 1))
    with forked_daemons(tmp_path, 3, ("--slots", "1")) as nodes:
        job = Job("words", connect_to(nodes[0])).run_worker(
            slow, input=[f"raw://the%20cat%20w{'abcdefghijklmnop'[n]}" for n in range(TEXTS)]
        )
        until(lambda: job.status().stages[0].done >= 3, "some maps are done")
        nodes[2].kill()
        lines = list(result_iterator(job.wait(timeout=90), reader=records_or_lines))
    counts = dict(line.split() for line in lines)
    assert (str(TEXTS), str(TEXTS), TEXTS + 2) == (counts["the"], counts["cat"], len(counts))
