"""The volume workloads on three peerdisco daemons with one slot each."""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any
from urllib.parse import quote

from common_parts import readme_program
from common_parts.clusters import peerdisco_cluster
from common_parts.session import Work
from volume_parts.systems import TABLE_PARTITIONS

from peerdisco import DDFS, Columns, Job
from peerdisco.demo.nodes import DaemonProcess
from peerdisco.functions import parquet_reader

PAIR = ["key", "value"]
OUTPUT_TAG = "bench:output"


@contextmanager
def session(data: Path) -> Iterator[Mapping[str, Work]]:
    """Start this system, and yield its workloads by name for `common_parts.session`."""
    with peerdisco_cluster("--slots", "1") as nodes:
        works = _Works(nodes, data)
        yield {name: getattr(works, name) for name in vars(_Works) if not name.startswith("_")}


class _Works:
    """The volume benchmark's workloads on peerdisco, one for each public method.

    `save`, `stages`, `tasks` and `purge` act on the latest job.
    """

    def __init__(self, nodes: list[DaemonProcess], data: Path) -> None:
        self._node = nodes[0]
        self._peers = ",".join(node.http for node in nodes)
        self._input = data / "input"
        self._output = data / "output"
        self._written = {"output": self._output.as_uri(), "output_format": "parquet"}

    def wide(self, tasks: str) -> list[int]:
        count = int(tasks)
        self._run(
            input=[f"raw://{number}" for number in range(count)],
            map=lambda entry, count: ((key, 1) for key in range(count)),
            params=count,
            partition=lambda key, partitions, params: key,
            partitions=count,
            reduce=lambda records, params: [(0, sum(value for _, value in records))],
        )
        return [records for _, records in self._job.result()]

    def chunk(self) -> None:
        storage = DDFS(self._peers)
        for number, path in enumerate(self._files()):
            storage.chunk(f"bench:lines:{number}", [path])

    def sort(self, files: str) -> None:
        self._run(
            **_keyed_lines(int(files)),
            sort="total",
            partitions="auto",
            reduce=lambda records, params: records,
            **self._written,
            output_columns=PAIR,
        )

    def pairs(self, files: str) -> None:
        self._run(**_keyed_lines(int(files)), temporary=True)

    def words(self) -> None:
        self._run(
            input=self._files(),
            map=readme_program.map,
            reduce=readme_program.reduce,
            partitions="auto",
            memory="6G",  # better to fail than to exhaust the machine's memory
        )

    def push(self) -> None:
        DDFS(self._peers).push("bench:table", self._files())

    def table(self) -> None:
        self._run(
            input=["tag://bench:table"],
            map_reader=parquet_reader,
            map=lambda batch, params: [Columns(batch, keys="user")],
            reduce=_by_user,
            partitions=TABLE_PARTITIONS,
            **self._written,
        )

    def write_to_tag(self) -> None:
        self._written["output"] = f"tag://{OUTPUT_TAG}"

    def download(self) -> None:
        DDFS(self._peers).download(OUTPUT_TAG, self._output)

    def save(self) -> None:
        self._job.result().save(self._output / "saved.parquet", columns=PAIR)

    def stages(self) -> list[tuple[str, float, int]]:
        """Return each stage's name, and the total CPU seconds and output bytes of its tasks."""
        totals = []
        for number, stage in enumerate(self._job.status().stages):
            path = f"/api/v1/jobs/{quote(self._job.name)}/stages/{number}/tasks"
            tasks: list[dict[str, Any]] = []
            while len(tasks) < stage.done:
                page = self._node.ask("GET", f"{path}?first={len(tasks)}")["tasks"]
                assert page
                tasks += page
            cpu_s, written = (sum(task[key] for task in tasks) for key in ("cpu_s", "bytes_out"))
            totals.append((stage.name, cpu_s, written))
        return totals

    def tasks(self) -> list[int]:
        return [stage.done for stage in self._job.status().stages]

    def purge(self) -> None:
        self._job.purge()

    def _files(self) -> list[str]:
        return sorted(map(str, self._input.iterdir()))

    def _run(self, **options: Any) -> None:
        self._job = Job("bench", peer=self._peers).run(**options)
        self._job.wait()


def _keyed_lines(files: int) -> dict[str, Any]:
    return {
        "input": [f"tag://bench:lines:{number}" for number in range(files)],
        "encoding": "bytes",
        "map": lambda line, params: [(line[:10], line[10:])],
    }


def _by_user(records: Any, params: Any) -> Iterator[Columns]:
    for part in records.parts():
        groups = part.to_arrow().group_by("user")
        yield Columns(groups.aggregate([("amount", "sum"), ("score", "max")]))
