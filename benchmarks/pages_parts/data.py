"""Generates the data directories of a large cluster with many jobs and tags.

One real daemon runs two small jobs and stores some files. Creating thousands more in that way would
take an hour. Instead, the daemon's rows are copied under other names, and each row is written
directly to the stores of the nodes that the layout assigns it to.
"""

import asyncio
import json
import os
import time
from collections import defaultdict
from collections.abc import Iterator
from contextlib import closing
from functools import cache
from pathlib import Path
from typing import Any, NamedTuple

from msgspec.structs import replace

from peerdisco import DDFS, Job, JobError, connect
from peerdisco.demo.nodes import DaemonProcess, daemons
from peerdisco.host.storage.disk import HostDisk
from peerdisco.host.storage.store import SqliteStore
from peerdisco.machine import Write
from peerdisco.node.coordination.catalog.archive import named_at
from peerdisco.node.coordination.state.status_messages import ArchivedJob
from peerdisco.node.joining.identity import load_identity, save_secret
from peerdisco.spec.job_names import job_name
from peerdisco_common.codec import decode, encode
from peerdisco_common.urls import JOB_TAG, blob_id, blob_url
from peerdisco_dht import TAG_OWNER, Layout, StorageNode
from peerdisco_dht.blobs import blob_store
from peerdisco_dht.blobs.identity import chunk_list_of, partition_of_blob
from peerdisco_dht.blobs.messages import BlobRow, Role, Where
from peerdisco_dht.blobs.pins import Pins
from peerdisco_dht.keys import partition_of_name
from peerdisco_dht.layout.cache import LAYOUT_ROW
from peerdisco_dht.layout.layout import decode_layout, encode_layout
from peerdisco_dht.layout.placement import place
from peerdisco_dht.registers import rows
from peerdisco_dht.registers.messages import RegisterValue
from peerdisco_dht.tags.messages import Entry, TagHead

MEASURED = "node-1"
TEXT_TAG = "books:text"
LONG_TAG = "books:many"
SMALL_TAG = "small"
LONG_TAG_FILES = 1000
JOB_EVERY_S = 60
FAILED_EVERY = 20


class Size(NamedTuple):
    """The number of nodes, jobs and tags in the cluster, and of tasks in its large job."""

    nodes: int = 200
    jobs: int = 10_000
    tags: int = 100_000
    tasks: int = 50_000

    def times(self, share: float) -> Size:
        """Return a `Size` with every count multiplied by `share`.

        No count falls below 4.
        """
        return Size(*(max(4, round(count * share)) for count in self))


def make(folder: Path, share: float) -> None:
    """Write a data directory for each node."""
    size = Size().times(share)
    with daemons(folder, 1, ["--slots", "1"]) as [node]:
        ready, failed = _create_examples(node.http, max(1, round(LONG_TAG_FILES * share)), folder)
        while not all(is_archived(node, name) for name in (ready, failed)):
            time.sleep(0.1)
        result = node.ask("GET", f"/api/v1/jobs/{ready}")["results"][0][0]
    known_names = {"ready": ready, "failed": failed, "result": result}
    (folder / "examples.json").write_text(json.dumps(known_names))
    (folder / MEASURED / "metadata" / "reserve").unlink(missing_ok=True)
    asyncio.run(_fill_stores(folder, size, ready, failed))


def _create_examples(address: str, files: int, folder: Path) -> tuple[str, str]:
    """Store files and run two jobs. Return the names of the successful job and the failed job."""

    def words(line: str, params: Any) -> Iterator[tuple[str, int]]:
        return ((word, 1) for word in line.split())

    def count(pairs: Any, params: Any) -> Iterator[tuple[str, int]]:
        return iter(dict(pairs).items())

    def fail(line: str, params: Any) -> Iterator[tuple[str, int]]:
        raise ValueError(f"cannot read {line!r}")

    cluster = connect(address)
    paths = [folder / f"part-{number}.txt" for number in range(files)]
    for path in paths:
        path.write_text("".join(f"line {line} of {path.name}\n" for line in range(100)))
    ddfs = DDFS(cluster)
    ddfs.push(LONG_TAG, list(map(str, paths)))
    ddfs.chunk(TEXT_TAG, [str(paths[0])])
    ddfs.push(SMALL_TAG, [str(paths[0])])
    for path in paths:
        path.unlink()
    ready = Job("words", cluster).run(input=[f"tag://{TEXT_TAG}"], map=words, reduce=count)
    ready.wait(show=False)
    failed = Job("broken", cluster).run(input=[f"tag://{TEXT_TAG}"], map=fail)
    try:
        failed.wait(show=False)
    except JobError:
        return ready.name, failed.name
    raise AssertionError("the job should have failed")


def examples(folder: Path) -> dict[str, str]:
    """Return the example job names and result URL that were saved with the test data.

    The keys are `ready` and `failed` for the two jobs, and `result` for the URL.
    """
    return json.loads((folder / "examples.json").read_text())


def is_archived(node: DaemonProcess, job: str) -> bool:
    """Return True if a job has been archived, and so no longer has a Raft group."""
    return job not in str(node.ask("GET", "/api/v1/raft"))


async def _fill_stores(folder: Path, size: Size, ready: str, failed: str) -> None:
    """Fill the databases of all nodes with jobs and tags, copied from the first node's examples."""
    names = await _create_identities(folder, size.nodes)
    log, index = (_open_store(folder / MEASURED, name) for name in ("log", "index"))
    old = decode_layout(log.get(LAYOUT_ROW) or b"")
    nodes = tuple(StorageNode(node) for node in sorted(names))
    layout = replace(old, epoch=old.epoch + 1, since=old.epoch + 1, nodes=nodes, previous=())
    layout = replace(layout, requested=layout.replicas)  # registers stay where they are written
    cluster = _Rows(layout, log, index)
    cluster.add_existing()
    now = time.time()
    for number in range(1, size.jobs - 1):
        name = job_name(f"job{number % 50}", now - number * JOB_EVERY_S, os.urandom)
        cluster.add_job(name, like=ready if number % FAILED_EVERY else failed)
    for number in range(size.tags):  # one huge folder, and many small ones
        name = f"flat:{number}" if number % 4 else f"logs:{number % 400}:{number}"
        cluster.add_tag(name, name.encode() * (1 + number % 7), like=SMALL_TAG)
    await log.close()
    await index.close()
    for node, name in names.items():
        cluster.writes[node, "log"].append((LAYOUT_ROW, encode_layout(layout)))
        for kind in ("log", "index"):
            store = _open_store(folder / name, kind)
            await store.commit(
                sorted(cluster.writes.pop((node, kind), ()), key=lambda write: write[0])
            )
            await store.close()


async def _create_identities(folder: Path, count: int) -> dict[str, str]:
    """Create an identity for each additional node, and return all nodes' names by their IDs."""
    with closing(HostDisk(folder / MEASURED)) as disk:
        first = await load_identity(disk, os.urandom)
    names = {first.node_id: MEASURED}
    for name in (f"node-{number}" for number in range(2, count + 1)):
        with closing(HostDisk(folder / name)) as disk:
            await save_secret(disk, first.secret)
            names[(await load_identity(disk, os.urandom)).node_id] = name
    return names


def _open_store(root: Path, kind: str) -> SqliteStore:
    return SqliteStore(root / "metadata" / f"{kind}.sqlite")


class _Rows:
    """Collects the database rows to write to each node.

    The rows are copies of example rows in the first node's `log` and `index` databases.
    """

    def __init__(self, layout: Layout, log: SqliteStore, index: SqliteStore) -> None:
        self._table = place(layout.placement.candidates(), layout.replicas)
        self._log = log
        self._index = index
        self._original = cache(self._read)
        self._new_blob = BlobRow(0, Where.INLINE, Role.REPLICA, Pins((TAG_OWNER,)), time.time())
        self.writes: defaultdict[tuple[str, str], list[Write]] = defaultdict(list)

    def add_existing(self) -> None:
        """Move the original rows from the first node to the nodes that should store them."""
        [first] = decode_layout(self._log.get(LAYOUT_ROW) or b"").voters
        for key, _ in self._log.scan(rows.NAMES, rows.NAMES + b"\xff", limit=10**6):
            name = key.removeprefix(rows.NAMES).decode()
            self.writes[first, "log"] += [(key, None), (rows.row_key(name), None)]
            self._add_register(name, like=name)
        for key, row in self._index.scan(blob_store.ROWS, blob_store.ROWS + b"\xff", limit=10**6):
            blob = key.removeprefix(blob_store.ROWS)
            if (data := self._index.get(blob_store.INLINE + blob)) is not None:
                self.writes[first, "index"] += [(key, None), (blob_store.INLINE + blob, None)]
                self._add_blob(data, row)

    def add_job(self, name: str, like: str) -> None:
        """Add an archived job and its job record, by copying the job named `like`."""
        first = self._head(JOB_TAG + like).items[0]
        assert isinstance(first, Entry)
        data = self._index.get(blob_store.INLINE + blob_id(first.urls[0]).encode())
        job = decode(data or b"", ArchivedJob)
        at = named_at(name)
        took_s = job.status.ended - job.status.submitted
        status = replace(job.status, name=name, submitted=at, ended=at + took_s)
        self.add_tag(JOB_TAG + name, encode(replace(job, status=status)), like=JOB_TAG + like)
        self._add_register(f"r/job/{name}", like=f"r/job/{like}")

    def add_tag(self, name: str, content: bytes, like: str) -> None:
        """Add a copy of the tag named `like`, with its first blob replaced by `content`."""
        blob = self._add_blob(content, encode(replace(self._new_blob, size=len(content))))
        head = self._head(like)
        head = replace(head, items=(Entry((blob_url(blob),)), *head.items[1:]))
        self._add_register(f"t/{name}", like=f"t/{like}", data=encode(head))

    def _add_blob(self, data: bytes, row: bytes) -> str:
        blob = chunk_list_of(data).id
        writes = (blob_store.ROWS + blob.encode(), row), (blob_store.INLINE + blob.encode(), data)
        for node in self._table[partition_of_blob(blob)]:
            self.writes[node, "index"] += writes
        return blob

    def _add_register(self, name: str, like: str, data: bytes | None = None) -> None:
        row, value, entry = self._original(like)
        if data is not None:
            row = replace(row, value=encode(replace(value, data=data)))
        key = rows.row_key(name)
        writes = (key, rows.encode_row(key, row)), (rows.NAMES + name.encode(), entry)
        for node in self._table[partition_of_name(name)]:
            self.writes[node, "log"] += writes

    def _head(self, tag: str) -> TagHead:
        return decode(self._original(f"t/{tag}")[1].data, TagHead)

    def _read(self, name: str) -> tuple[Any, Any, bytes | None]:
        """Read one key of the replicated key-value store from the first node's database.

        Returns the key's stored row, its decoded value, and its entry in the index of names.
        """
        key = rows.row_key(name)
        row = rows.decode_row(key, self._log.get(key))
        return row, decode(row.value, RegisterValue), self._log.get(rows.NAMES + name.encode())
