"""Measures a worker process's peak memory while it runs the README's word count on a large text."""

from pathlib import Path
from tempfile import TemporaryDirectory

from common_parts.clusters import peerdisco_cluster
from common_parts.process_tree import descendants, peak_mb
from common_parts.readme_program import map, reduce  # noqa: A004
from jobs_parts.data import files, make_words

from peerdisco import DDFS, Job, TimedOut

COPIES = 10
"""The input consists of this many copies of a 50 MB text."""

SAMPLE_S = 0.1


def measure(size: float) -> float:
    """Run the word count, and return the highest peak memory of any worker process, in MB."""
    peak = 0.0
    with peerdisco_cluster() as nodes, TemporaryDirectory() as directory:
        make_words(Path(directory), size)
        text = "".join(Path(path).read_text() for path in files(Path(directory), "words"))
        copy = Path(directory, "copy")
        peers = ",".join(node.http for node in nodes)
        for number in range(COPIES):
            copy.write_text(f"{number}\n{text}")  # equal texts would be stored once
            DDFS(peers).chunk("bench:copies", [copy])
        copy.unlink()
        job = Job("memory", peer=peers)
        job.run(input=["tag://bench:copies"], map=map, reduce=reduce, partitions="auto")
        while True:
            for node in nodes:
                peak = max([peak, *(peak_mb(process) for process in descendants(node.pid))])
            try:
                job.wait(timeout=SAMPLE_S)
            except TimedOut:
                continue
            return peak
