"""The workloads of the scaling benchmark on six daemons with eight slots each."""

import os
import time
from collections.abc import Iterable, Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import asdict
from functools import cache
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from common_parts import readme_program
from common_parts.session import Work
from datasets_parts.data import count_and_flatten
from datasets_parts.suites import find_tables
from jobs_parts import programs
from jobs_parts.data import files
from scaling_parts.long_results import summarize_integers
from scaling_parts.model import NODES, SLOTS, SLOTS_PER_NODE
from scaling_parts.recording import Recorder

import peerdisco
from peerdisco.demo.nodes import daemons

OPTIONS = {"backups": False}
"""Tasks that wait for a shared core would look slow, and would be run a second time."""
QUERY_OPTIONS = {**OPTIONS, "timeout": 24 * 3600}
"""A query with a timeout keeps its stages. `single_task=False` would also end their shortcuts."""
SESSION_PRIORITY = Path("/proc/self/autogroup")
DAEMONS_NICE = "-15"


@contextmanager
def session(data: Path) -> Iterator[Mapping[str, Work]]:
    """Start this system, and yield its workloads by name for `common_parts.session`."""
    with (
        favour_daemons(),
        TemporaryDirectory(prefix="peerdisco-bench-") as directory,
        daemons(Path(directory), NODES, ["--slots", str(SLOTS_PER_NODE)]) as nodes,
    ):
        works = _Works(",".join(node.http for node in nodes), data)
        names = ("query", "long_query", "group_text", "wordcount", "sort", "join", "sleep", "trace")
        yield {name: getattr(works, name) for name in names}


@contextmanager
def favour_daemons() -> Iterator[None]:
    """Raise the priority of the daemons' session during the block, if this user may do so.

    Linux can divide the cores equally among sessions, and each worker has a session of its own. The
    six daemons would then share the time of one worker, and would declare each other dead.
    """
    with ExitStack() as restoring:
        with suppress(OSError, IndexError):
            previous = SESSION_PRIORITY.read_text().split()[-1]
            SESSION_PRIORITY.write_text(DAEMONS_NICE)
            restoring.callback(SESSION_PRIORITY.write_text, previous)
        yield


class _Works:
    def __init__(self, peers: str, data: Path) -> None:
        self._peers = peers
        self._data = data
        self._recorder = Recorder(peers)
        self._stored: set[str] = set()

    def trace(self) -> list[Any]:
        return [asdict(self._recorder.read_trace())]

    def query(self, file: str, form: str) -> list[Any]:
        return count_and_flatten(row.values() for row in self._collect(file, form))

    def long_query(self, file: str, form: str) -> list[int]:
        return summarize_integers(self._collect(file, form).to_arrow())

    def group_text(self, file: str) -> list[Any]:
        with self._recorder.record() as jobs:
            orders = peerdisco.read((self._data / file).absolute().as_uri(), peer=self._peers)
            shops = orders.group_by("shop").agg(n="count(*)", total="sum(quantity * price)")
            rows = shops.sort("shop").collect(**OPTIONS)
            jobs += rows.jobs
        return count_and_flatten(row.values() for row in rows)

    def _collect(self, file: str, form: str) -> Any:
        path = self._data / file
        tables = _read_tables(path.parent, form)
        with self._recorder.record() as jobs:
            query = peerdisco.query(path.read_text(), **tables)
            rows = query.collect(peer=self._peers, **QUERY_OPTIONS)
            jobs += rows.jobs
        return rows

    def wordcount(self) -> dict[str, int]:
        return dict(
            self._run(
                "words", map=readme_program.map, reduce=readme_program.reduce, partitions="auto"
            )
        )

    def sort(self) -> Iterable[bytes]:
        records = self._run(
            "lines",
            map=programs.split_key,
            partition=programs.find_range,
            partitions=SLOTS,
            params=programs.sample_boundaries(files(self._data, "lines"), SLOTS),
            sort=True,
            reduce=lambda records, params: records,
            encoding="bytes",
            temporary=True,  # The other systems also write one copy.
        )
        return (key + rest for key, rest in records)

    def join(self) -> dict[str, int]:
        def reduce(records: Iterable[Any], params: Any) -> Iterable[Any]:
            return programs.join(records).items()

        sums = self._run(
            "products", "sales", map=programs.key_by_product, reduce=reduce, partitions=SLOTS
        )
        return programs.add_up(sums)

    def sleep(self, seconds: str, *widths: str) -> None:
        """Run stages with the given numbers of tasks, each of which sleeps for `seconds`."""

        def make_stage(outputs: int) -> tuple[str, peerdisco.Stage]:
            def process(interface: Any, state: Any, label: int, records: Any) -> None:
                time.sleep(float(seconds))
                for output in range(outputs):
                    interface.output(output).add(0, 0)

            return "group_label", peerdisco.Stage(process=process, combine=True)

        pipeline = [make_stage(int(width)) for width in (*widths, "0")]
        self._run(input=["raw://0"], pipeline=pipeline)

    def _run(self, *names: str, **options: Any) -> Iterable[Any]:
        for name in sorted(set(names) - self._stored):  # `chunk` appends to a tag.
            self._stored.add(name)
            # These are the chunks that a job would make of local files.
            paths = files(self._data, name)
            size = peerdisco.connect(self._peers).chunk_bytes(sum(map(os.path.getsize, paths)))
            peerdisco.DDFS(self._peers).chunk(f"bench:{name}", paths, chunk_size=size)
        options.setdefault("input", [f"tag://bench:{name}" for name in names])
        with self._recorder.record() as jobs:
            job = peerdisco.Job("bench", peer=self._peers).run(**options, **OPTIONS)
            job.wait()
            jobs.append(job)
        return job.result()


@cache
def _read_tables(folder: Path, form: str) -> dict[str, peerdisco.Dataset]:
    return {
        path.stem: peerdisco.read(path.absolute().as_uri() if form == "url" else path)
        for path in find_tables(folder)
    }
