"""A program that waits for a job which is too large hears of it before the end."""

import time
from contextlib import suppress
from itertools import repeat
from pathlib import Path

from peerdisco import Job
from peerdisco.functions import sum_reduce


def test_warnings_are_written_once_while_the_job_runs(nodes, tmp_path, capsys):
    def words(number, params):
        while int(number) >= 3 and not Path(params).exists():
            time.sleep(0.1)
        return repeat(("the", 1), 400_000)

    inputs = [f"raw://{number}" for number in range(100)]
    job = Job("large", peer=nodes[0].address).run(
        input=inputs, map=words, reduce=sum_reduce, params=str(tmp_path / "never")
    )
    written, deadline = "", time.monotonic() + 60
    while "skewed" not in written and time.monotonic() < deadline:
        with suppress(TimeoutError):
            job.wait(timeout=0.3)
        written += capsys.readouterr().err
    with suppress(TimeoutError):
        job.wait(timeout=0)
    written += capsys.readouterr().err
    events = [text for _, (_, _, text) in job.events() if "forecast" in text]
    job.kill()
    assert written.splitlines() == [f"peerdisco: job {job.name}: {text}" for text in events]
    single, skewed = events
    assert "40 million records" in single
    assert 'partitions="auto"' in single
    assert "'the' (40 million, 100%)" in skewed
