"""A program that stops waiting for a paid job says that the job goes on, and how to stop it."""

import os
import re
import subprocess
import sys

import pytest

BEGIN = "import peerdisco\nresults = peerdisco.map(abs, range(1000), rate='20/s')\n"


def run(program, peer):
    environment = os.environ | {"PEERDISCO": peer}
    command = [sys.executable, "-c", program]
    return subprocess.run(command, env=environment, capture_output=True, text=True, check=False)


@pytest.mark.parametrize("mistake", ["1 / 0", "for result in results: 1 / 0"])
def test_an_exception_of_the_program_names_the_command_that_stops_the_job(three, cluster, mistake):
    (job,) = re.findall(r"`peerdisco job kill (\S+)`", run(BEGIN + mistake, three[0].http).stderr)
    assert not cluster.job(job).state.is_final
    cluster.purge(job)


def test_without_a_cluster_an_interrupt_names_the_code_that_stops_the_job():
    program = """
import re, signal
signal.signal(signal.SIGALRM, signal.default_int_handler)
signal.setitimer(signal.ITIMER_REAL, 1)
try:
    results.job.wait()
except KeyboardInterrupt as interrupt:
    exec(re.search("; (.*) stops it", interrupt.__notes__[0])[1])
print(results.job.status().state.value)
"""
    assert "dead\n" == run(BEGIN + program, ":embedded:").stdout
