"""The steps of the `reuse` benchmark on three peerdisco daemons, with the log stored in a tag."""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from common_parts.clusters import peerdisco_cluster
from common_parts.session import Work
from common_parts.trial import usually
from reuse_parts.log import LOG, MORE
from reuse_parts.program import map_page, map_page_with_bug

from peerdisco import DDFS, Job
from peerdisco.client.resolve import find
from peerdisco.client.storage.chunks import CHUNK_BYTES
from peerdisco.functions import sum_combiner, sum_reduce

TAG = "bench:log"


@contextmanager
def session(data: Path) -> Iterator[Mapping[str, Work]]:
    """Start the cluster, store the log, and yield the steps of a round by name."""
    with peerdisco_cluster() as nodes:
        peers = ",".join(node.http for node in nodes)
        storage = DDFS(peers)
        share = (data / LOG).stat().st_size / usually(10**9, trial=10**8)
        chunk_bytes = min(CHUNK_BYTES, round(CHUNK_BYTES * share))
        storage.chunk(TAG, [data / LOG], chunk_size=chunk_bytes)
        chunks = storage.urls(TAG)
        failed: list[Job] = []

        def run(source: str = f"tag://{TAG}", **options: Any) -> Job:
            functions = {"map": map_page, "combiner": sum_combiner, "reduce": sum_reduce}
            return Job("pages", peer=peers).run(input=[source], **functions | options)

        def count(**options: Any) -> dict[str, int]:
            return dict(run(**options).result())

        def reset() -> None:
            storage.put(TAG, chunks)
            find(peers).drop_cache(everything=True)

        def grow() -> None:
            storage.chunk(TAG, [data / MORE])

        def fail() -> None:
            failed.append(run(map=map_page_with_bug))
            error = failed[-1].exception()
            if not isinstance(error, IndexError):
                raise TypeError(f"the job should fail on its last line, but ended with {error!r}")

        run(str(data / MORE)).wait()  # so that no measured run starts the nodes' workers
        yield {
            "reset": reset,
            "grow": grow,
            "fail": fail,
            "plain": count,
            **dict.fromkeys(("first", "same", "grown"), lambda: count(cache=True)),
            "resumed": lambda: count(resume=failed.pop()),
        }
